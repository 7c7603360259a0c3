# SPDX-License-Identifier: Apache-2.0
"""The client's internals: one folder for each subject, above the folders that all subjects share."""
