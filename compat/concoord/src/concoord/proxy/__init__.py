# SPDX-License-Identifier: Apache-2.0
"""The proxies of `concoord.object`. The build writes them, as `concoord object` would."""
