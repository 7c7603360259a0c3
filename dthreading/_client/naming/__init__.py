# SPDX-License-Identifier: Apache-2.0
"""Which object a proxy stands for: explicit, automatic and private names."""
