# SPDX-License-Identifier: Apache-2.0
"""Python modules: their names in every process, their projects, and importing them late.

- `module_names` gives modules and their objects names that all processes agree on, and `main_module` finds another
  process's `__main__` here.
- `project_root` finds the project that a file belongs to.
- `lazy_import` makes a late import safe against forks, and `installation` explains one that fails after an upgrade.
  `eager_imports` keeps our imports eager when Python makes all of them lazy.
- `forwarding` and `star_imports` let our public modules stand in for `threading` and `queue`.
"""
