# SPDX-License-Identifier: Apache-2.0
"""Ready-made objects. Each has its proxy in the module of the same name in `concoord.proxy`."""
