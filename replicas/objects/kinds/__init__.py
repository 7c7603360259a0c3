# SPDX-License-Identifier: Apache-2.0
"""One class for each kind of replicated object."""
