# SPDX-License-Identifier: Apache-2.0
# The quick parts of `make check`. They run through `make`, so they use the versions in constraints.txt.
repos:
  - repo: local
    hooks:
      - id: format
        name: make format
        entry: make format
        language: system
        types_or: [python, pyi, toml]
        pass_filenames: false
      - id: lint
        name: make lint
        entry: make lint
        language: system
        types_or: [python, pyi, toml]
        pass_filenames: false
      - id: types
        name: make types
        entry: make types
        language: system
        types_or: [python, pyi, toml]
        pass_filenames: false
