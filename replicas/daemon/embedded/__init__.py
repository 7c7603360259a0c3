# SPDX-License-Identifier: Apache-2.0
"""The replica of the embedded group, which sees the processes of its clients."""
