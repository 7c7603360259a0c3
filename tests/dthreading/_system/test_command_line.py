# SPDX-License-Identifier: Apache-2.0
"""The option `--completion SHELL`."""

import argparse
import sys

import pytest

from dthreading._system.command_line import add_completion


def exit_code(*words):
    parser = argparse.ArgumentParser(prog="shop")
    add_completion(parser)
    parser.add_subparsers().add_parser("export", help="export").add_argument("--into", metavar="DIR")
    with pytest.raises(SystemExit) as exited:
        parser.parse_args(words)
    return exited.value.code


@pytest.mark.deep  # `make test` does not install shtab
def test_script_offers_directories_for_option_of_subcommand(capsys):
    assert exit_code("--completion", "bash") == 0
    assert "_shtab_shop_export___into_COMPGEN=_shtab_compgen_dirs" in capsys.readouterr().out


def test_missing_shtab_is_usage_error(capsys, monkeypatch):
    monkeypatch.setitem(sys.modules, "shtab", None)
    assert exit_code("--completion", "bash") == 2
    assert "pip install shtab" in capsys.readouterr().err


def test_unknown_shell_is_usage_error(capsys):
    assert exit_code("--completion", "cmd") == 2
    assert "invalid choice: 'cmd'" in capsys.readouterr().err
