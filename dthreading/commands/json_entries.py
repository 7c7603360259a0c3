# SPDX-License-Identifier: Apache-2.0
"""Objects and sessions as `--json` prints them.

Scripts look for the callers of a replicated object under "holders" and "holds", although the text lists them apart.
"""

from dthreading.wire.admin.answers import ShownObject, ShownParty, ShownSession
from dthreading.wire.admin.contents import with_text_names
from dthreading.wire.admin.overview import OverviewObject

__all__ = ["object_for_json", "session_for_json"]


def object_for_json(entry: ShownObject | OverviewObject) -> dict[str, object]:
    """A copy of the object whose holders include its callers."""
    return {**entry, "holders": [*map(_holder_for_json, entry["holders"]), *entry.get("used_by", ())]}


def _holder_for_json(holder: ShownParty) -> dict[str, object]:
    """A copy of the holder. If it works on a queue's items, it gets the "id" and "lane" of the first as fields."""
    if items := list(map(with_text_names, holder.get("items", ()))):
        return {**holder, **items[0], "items": items}
    return {**holder}


def session_for_json(session: ShownSession) -> ShownSession:
    """A copy of the session whose holds include the objects that it has called."""
    return {**session, "holds": [*session["holds"], *session.get("uses", ())]}
