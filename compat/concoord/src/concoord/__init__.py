# SPDX-License-Identifier: Apache-2.0
"""The packages and commands of ConCoord 1.1, over the public interface of dthreading."""
