# SPDX-License-Identifier: Apache-2.0
"""The live overview of a group, made on demand: for a browser, `dthreading top` and `dthreading why --trace`.

- `overview.py` builds the JSON document that browsers and `dthreading top` show.
- `page_server.py` serves the page over HTTP, answers the operators' queries for it, and records traces.
- `page_keys.py` issues and checks the keys that give a browser access.
- `index.html`, `page.css`, `page.js` and `icon.svg` are the page itself.
"""
