# SPDX-License-Identifier: Apache-2.0
"""The limits fit together: the largest message that one allows passes the others."""

from dthreading.wire import codec, limits, messages


def assert_is_accepted(command):
    body = codec.encode(command)
    assert len(body) <= limits.COMMAND_BYTES_MAX
    assert codec.decode(body) == command


def test_call_with_largest_key_and_item_fits_a_command():
    arguments = bytes(limits.KEY_BYTES_MAX), bytes(limits.ITEM_BYTES_MAX)
    slot, operation = limits.LANES_PER_SESSION_MAX - 1, "x" * limits.OP_BYTES_MAX
    assert_is_accepted(messages.Call(2**62, slot, 2**62, 2**62, operation, arguments, True))


def test_waits_of_as_many_threads_as_are_probed_fit_a_command():
    places = ("\U0001f512" * limits.PLACE_CHARACTERS_MAX,) * (limits.PLACES_SHOWN + 1)
    wait = messages.Wait(2**62, 1, 2**62, True, True, places)
    assert_is_accepted(messages.Waits(2**62, (wait,) * limits.PROBED_MAX, ((1, 2**62, 1),) * limits.PROBED_MAX))
