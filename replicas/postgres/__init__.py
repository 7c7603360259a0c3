# SPDX-License-Identifier: Apache-2.0
"""`--database`: a replica without a disk, whose log and snapshots PostgreSQL keeps."""
