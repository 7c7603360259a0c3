# SPDX-License-Identifier: Apache-2.0
"""Locks and their like for use inside an object, by methods that take `_concoord_command`.

A call that has to wait ends the method there, and its caller gets the answer later; so it is a method's last statement.
"""
