# SPDX-License-Identifier: Apache-2.0
"""Locks and other primitives for use inside an object, by methods that take `_concoord_command`.

A call that has to wait ends the method there, and its caller gets the answer later. It must therefore be the method's
last statement.
"""
