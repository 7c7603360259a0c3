// SPDX-License-Identifier: Apache-2.0
// Draws each overview that the replica sends (overview.py). Text from programs becomes text nodes, never markup.

const AGAIN_MS = 2000;
const SILENT_MS = 30000; // without a round for so long, the connection is taken for dead
const MISSED_ROUNDS = 3; // after so many rounds without an overview, the data is called old
const WARNINGS_IN_SIGHT = 5; // more get a heading with their number, since their box may scroll
const TYPING_MS = 150;
const CALLERS_SHOWN = 3;
const KEY_NAME = `key ${location.pathname}`; // a reverse proxy may serve several groups, each under its own path
const UNITS = [[86400, "days"], [3600, "h"], [60, "min"]];

const $ = (id) => document.getElementById(id);
let latest = null;
let answered = ""; // the search that `latest` answers
let state = "Connecting"; // or "Live", "Paused", "Old data", "Offline" or "Locked"
let ageing; // the timer that calls the data old
let opened = null; // the object whose row is unfolded
let paused = false;
let following = new AbortController();

// --- words

const escapeControls = (text) => text.replace(/[\p{Cc}\u202a-\u202e\u2066-\u2069]/gu, (one) => `\\u{${one.codePointAt(0).toString(16)}}`);
const number = (count) => count.toLocaleString("en");
const counted = (count, one, many = `${one}s`) => `${number(count)} ${count === 1 ? one : many}`;
const clock = (seconds) => new Date(seconds * 1000).toLocaleTimeString([], { hourCycle: "h23" });
const searched = () => $("search").value.trim();
const blocked = (object) => object.waiting - object.idle; // a queue's idle workers are held up by nothing
const idOf = (object) => JSON.stringify([object.namespace, object.name]);

function duration(party) {
  if (party?.for_s === undefined) return "";
  const [size, unit] = UNITS.find(([size]) => party.for_s >= 2 * size) ?? [1, "s"];
  return `${party.or_longer ? "≥\u00a0" : ""}${Math.floor(party.for_s / size)}\u00a0${unit}`;
}

// --- elements

/** `h("p.note", {title: ...}, ...children)`; children that are false, null or "" are left out. */
function h(what, ...children) {
  const [tag, ...classes] = what.split(".");
  const element = document.createElement(tag);
  if (classes.length) element.className = classes.join(" ");
  if (children[0]?.constructor === Object) {
    for (const [name, value] of Object.entries(children.shift())) element.setAttribute(name, value);
  }
  element.append(...children.flat(Infinity).filter(Boolean).map((child) => (child instanceof Node ? child : escapeControls(child))));
  return element;
}

/** Changes only what differs, so that focus, selection and scrolling stay. */
function patch(parent, children) {
  children = children.flat(Infinity).filter(Boolean);
  children.forEach((wanted, at) => {
    const there = parent.childNodes[at];
    if (!there) parent.append(wanted);
    else if (there.cloneNode().isEqualNode(wanted.cloneNode())) patch(there, [...wanted.childNodes]);
    else there.replaceWith(wanted);
  });
  while (parent.childNodes.length > children.length) parent.lastChild.remove();
}

// A name as Python's `repr` shows it, or a command between backticks. Either may have a backtick within its quotes.
const NAME_OR_COMMAND = /(?<!\w)(?:'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*")|`(dthreading(?:[^`'"]|'[^']*'|"[^"]*")*)`/g;

/** A sentence of the replica's, with its commands as code. */
function sentence(text) {
  const parts = [];
  let end = 0;
  for (const { 0: found, 1: command, index } of text.matchAll(NAME_OR_COMMAND)) {
    if (!command) continue;
    parts.push(text.slice(end, index), h("code", command));
    end = index + found.length;
  }
  return [...parts, text.slice(end)];
}

const named = (object) => [h("span.kind", object.kind), " ", h("bdi.name", object.name)];

/** A label is the script with its subcommand, then host and process. */
function program(party) {
  const [, script, host] = party.label.match(/^(.*?)(?: (\S+:\d+))?$/s);
  return h("span.program", { title: `session ${party.session}` }, h("bdi", script || "?"), host && [" ", h("bdi.faint", host)]);
}

function place(text, { short = false } = {}) {
  const [, folder = "", file] = text.match(/^(.*[/\\])?(.*)$/s);
  return h("code.place", { title: text }, !short && h("span.folder", folder), h("b", file));
}

const silentTag = (party) => ("lease_left_s" in party || "is_stopped" in party) && h("span.tag.warn", "silent");

// --- what needs a look

function stackLines(party) {
  if (!party.places) return null;
  if (!party.line) return h("p.faint", "Its stack is not available: the process is stopped or hangs, or the thread has ended.");
  const at = party.places.indexOf(party.line);
  const callers = party.places.slice(at + 1, at + 1 + CALLERS_SHOWN);
  return [
    h("p.line", place(party.line)),
    h("p.stack", at > 0 && h("span", "in ", place(party.places[0], { short: true })),
      callers.map((caller) => h("span", "from ", place(caller, { short: true })))),
  ];
}

/** The ids and lanes of the items that a worker has. */
const jobs = (holder) => holder.jobs && h("span.jobs", " with ", h("bdi", holder.jobs));

/** From the object to whoever it all depends on. */
function chain(object) {
  const steps = [object, ...object.chain];
  return h("ol.chain", steps.map((each, at) => {
    const [holder, ...others] = each.holders;
    const lead = at ? ["which waits for ", named(each), ", held"] : each.is_kept ? "Kept" : "Held";
    if (!holder) return h("li", h("p", lead, " by nobody"));
    return h(at === steps.length - 1 ? "li.root" : "li",
      h("p", lead, duration(holder) && [" for ", h("b", duration(holder))], " by ", program(holder),
        jobs(holder), others.length > 0 && ` and ${others.length} more`, " ", silentTag(holder)),
      stackLines(holder));
  }));
}

function stuckCard(object) {
  const [first] = object.waiters;
  return h("article.card",
    h("p.count", h("b", number(object.waiting)), " ", h("span", "waiting")),
    h("div",
      h("h2", named(object), " ", h("bdi.namespace", object.namespace)),
      chain(object),
      h("p.first", "First waiter, for ", duration(first), ": ", program(first), first.line && [" at ", place(first.line, { short: true })])));
}

const letter = (index) => h("span.letter", String.fromCharCode(97 + index));

function deadlock({ size, waits, cure }) {
  const wait = (one, index) => h("li", letter(index), h("div",
    h("p", one.operation ? [program(one), " waits at ", named(one)] : "A caller in another namespace waits",
      " for ", one.waits_for.length ? one.waits_for.map(letter) : "one that is not listed"),
    one.line && stackLines(one)));
  return h("article.card.bad",
    h("p.count", h("b", number(size)), " ", h("span", "deadlocked")),
    h("div",
      h("h2", size === 1 ? "Deadlock: it waits for itself" : "Deadlock: they wait for each other"),
      h("ol.cycle", waits.map(wait)),
      h("p.first", size > waits.length && `And ${number(size - waits.length)} more. `,
        "None of them can continue by itself. ", sentence(cure))));
}

function silentSession(session) {
  const holds = session.holds.join(", ");
  if (session.is_stopped) return h("p.notice", program(session), " is stopped or hangs", holds && `, and keeps ${holds}`);
  return h("p.notice", program(session), " is silent: its lease ends in ",
    h("b", `${Math.max(0, Math.round(session.lease_left_s))}\u00a0s`), holds && `, and then it loses ${holds}`);
}

function warnings(overview) {
  const notices = [...overview.worries.map((problem) => h("p.notice", sentence(problem))), ...overview.endangered.map(silentSession)];
  return [
    notices.length > WARNINGS_IN_SIGHT && h("h2", counted(notices.length, "warning")),
    notices.length > 0 && h("div.warnings", notices),
  ];
}

function urgent(overview) {
  const notices = [overview.deadlocks.map(deadlock), warnings(overview), overview.stuck.map(stuckCard)].flat().filter(Boolean);
  if (notices.length) return notices;
  if (state !== "Live") return [h("p.calm", `No problem was known at ${clock(overview.at)}.`)];
  if (overview.is_undecided) {
    return [h("p.calm", "No problem is known yet. The replica has not watched every queue and election for long enough, as after its restart.")];
  }
  return [h("p.calm.good", "All is well: no lock, queue or election needs attention.")];
}

// --- the objects

/** A queue's first running or failed jobs. `total` is how many there are, if that is known. */
function jobList(title, listed = [], total = 0) {
  const job = (one) => h("li", one.id ? h("bdi.name", one.id) : h("span.faint", "no id"),
    one.lane && [h("span.faint", " in lane "), h("bdi", one.lane)],
    one.worker && [h("span.faint", " at "), h("bdi", one.worker)],
    one.error && h("p", title === "Running" && h("span.faint", "Last error: "), h("bdi.error", one.error)));
  return listed.length > 0 && [h("h3", title), h(`ol.queue.${title.toLowerCase()}`, listed.map(job)),
    total > listed.length && h("p.faint", `and ${number(total - listed.length)} more`)];
}

function details(object) {
  const party = (one) => h("li", program(one), jobs(one), " ", silentTag(one),
    h("span.faint", one.operation && ` in ${one.operation}`, duration(one) && ` for ${duration(one)}`), " ",
    one.line && place(one.line, { short: true }));
  const more = object.waiting - object.waiters.length;
  return h("div.details",
    object.fault && h("p.notice.bad", object.fault),
    object.holders.length > 1 ? h("ul", object.holders.map(party)) : object.holders.length > 0 && object.chain && chain(object),
    object.waiting > 0 && [h("h3", "In line"), h("ol.queue", object.waiters.map(party))],
    more > 0 && h("p.faint", `and ${number(more)} more`),
    jobList("Running", object.jobs?.running),
    jobList("Failed", object.jobs?.failed, object.backlog.failed),
    object.state && h("p.faint", object.state));
}

function bar(share, isStuck) {
  const filled = h("i");
  filled.style.width = `${100 * share}%`;
  return h(isStuck ? "span.bar.warn" : "span.bar", filled);
}

/** A queue's counts; null for other objects. */
function backlog({ backlog: { queued, unfinished, failed, delayed }, oldest, idle }) {
  if (queued === undefined) return null;
  return h("span.backlog", h(queued ? "b" : "span", number(queued)), " queued",
    delayed > 0 && ` · ${number(delayed)} delayed`,
    unfinished !== undefined && ` · ${number(unfinished)} unfinished`,
    failed > 0 && [" ", h("span.tag.bad", `${number(failed)} failed`)],
    duration(oldest) && ` · oldest\u00a0${duration(oldest)}`,
    idle > 0 && ` · ${counted(idle, "idle worker").replaceAll(" ", "\u00a0")}`);
}

/** What has happened in a queue lately; null for other objects. */
function traffic({ rates }) {
  if (!rates) return null;
  const failures = counted(rates.failures, "failure");
  return h("span.rates.faint", counted(rates.puts, "put"), ", ", counted(rates.finishes, "finish", "finishes"), " and ",
    rates.failures ? h("b", failures) : failures,
    ` in the last ${rates.for_s >= 60 ? "minute" : `${Math.max(1, Math.round(rates.for_s))}\u00a0s`}`);
}

/** The state of an object that nobody holds. */
const unheld = (object) => h("leaderless_s" in object ? "span.tag.warn" : "span.faint", object.state);

const heldBy = (object) => (object.is_kept ? "kept by " : object.state.startsWith("has a leader") ? "led by " : "held by ");

function row(object, longest) {
  const [holder, ...others] = object.holders;
  const isOpen = idOf(object) === opened;
  return h("li",
    h("button.row", { type: "button", "data-id": idOf(object), "aria-expanded": isOpen },
      h("span.object", h("span", h("bdi.name", object.name), " ", object.is_deadlocked && h("span.tag.bad", "deadlock")),
        h("span.faint", object.kind, object.namespace && " · ", h("bdi", object.namespace))),
      h("span.waiting", blocked(object) > 0 && [
        h("b", number(blocked(object))), h("span.unseen", object.idle ? " waiting" : " waiting, the first for "),
        bar(blocked(object) / longest, object.is_stuck),
        h("span.faint", !object.idle && duration(object.waiters[0]))]),
      h("span.holder", object.fault && h("span.tag.bad", "broken"), backlog(object), traffic(object), holder ? [
        h("span", h("span.faint", heldBy(object)), program(holder), others.length > 0 && ` +${others.length}`, " ", silentTag(holder)),
        jobs(holder),
        h("span.faint", holder.line && [place(holder.line, { short: true }), " · "], duration(holder)),
      ] : !backlog(object) && unheld(object))),
    isOpen && details(object));
}

function objects(overview) {
  if (state !== "Live" && searched() !== answered) return [h("p.empty", "The replica has not answered this search.")];
  if (!overview.objects.length) {
    const then = state === "Live" ? null : `At ${clock(overview.at)}, no`;
    if (answered) return [h("p.empty", then ? `${then} object’s name contained` : "No object’s name contains", ` “${answered}”.`)];
    return [h("p.empty", then ? `${then} program used an object.` : "No program uses an object now.")];
  }
  const longest = Math.max(...overview.objects.map(blocked));
  return [
    h("div.row.head", { "aria-hidden": true }, h("span", "Name"), h("span", "Waiting"), h("span", "State")),
    h("ul", overview.objects.map((object) => row(object, longest))),
    overview.is_cut && h("p.empty", `These are the ${overview.objects.length} most important. Type ${answered ? "more of the" : "a"} name to find any other.`),
  ];
}

// --- the group

function member(one) {
  const lag = one.behind === null ? "" : one.behind ? `${number(one.behind)} behind` : "up to date";
  const item = one.role === "being asked" ? "li" : one.behind === null ? "li.bad" : "li.good";
  return h(item,
    h("span", h("bdi", one.address)), h(one.role === "leader" ? "span.tag" : "span.role", one.role),
    h("span.faint", `replica ${one.replica}`, one.zone && [" · ", h("bdi", one.zone)]), h("span.faint", lag));
}

function event(one) {
  const tone = { worry: ".warn", expired: ".warn", forced: ".bad", over: ".good" }[one.kind] ?? "";
  return h(`li${tone}`, h("time.faint", clock(one.at)), h("p", sentence(one.text)));
}

function totals({ namespaces, totals: { sessions, objects: all, waiting } }) {
  if (namespaces.length) return `Only ${namespaces.map((pattern) => pattern || "the default namespace").join(", ")}`;
  return `${counted(sessions ?? 0, "session")} · ${counted(all ?? 0, "object")} · ${counted(waiting ?? 0, "waiting call")}`;
}

/** A replica keeps no events across a restart. `top.py` has the same words. */
const periodOfEvents = ({ events_since: since, has_restarted }) =>
  since === null ? "The last hour" : `Since the ${has_restarted ? "restart" : "start"} at ${clock(since)}`;

/** The beginning of the tab's title. It makes no claim about the group unless the data is live. */
function news() {
  if (state !== "Live") return state;
  if (latest.deadlocks.length) return "Deadlock";
  if (latest.stuck.length) return `${number(latest.stuck[0].waiting)} waiting`;
  const count = latest.worries.length + latest.endangered.length;
  return count > 0 && counted(count, "warning");
}

/** Says why the data is missing or old; "" if it is live. */
function trouble() {
  const then = latest ? ` This is how it was at ${clock(latest.at)}.` : "";
  return {
    "Live": "",
    "Connecting": then.trim(),
    "Paused": `The page is paused.${then}`,
    "Old data": `The data is old: the replica has stopped sending updates.${then}`,
    "Offline": `The replica does not answer.${then}`,
    "Locked": "This page needs a valid key. `dthreading page` opens it with one, and `dthreading page --print` writes such an address.",
  }[state];
}

function draw() {
  document.title = [news(), "dthreading"].filter(Boolean).join(" · ");
  document.body.dataset.state = $("pause").textContent = state;
  patch($("trouble"), [trouble() && h(["Paused", "Connecting"].includes(state) ? "p.notice" : "p.notice.bad", sentence(trouble()))]);
  patch($("totals"), [latest && h("span", { title: `group ${latest.group}, as ${latest.served_by} sees it` }, totals(latest))]);
  document.querySelector("main").hidden = !latest;
  if (!latest) return;
  const focused = document.activeElement.dataset.id;
  patch($("urgent"), urgent(latest));
  patch($("objects"), objects(latest));
  patch($("members"), latest.members.map(member));
  $("events-title").textContent = periodOfEvents(latest);
  patch($("events"), latest.events.length ? latest.events.map(event) : [h("li", h("p.faint", "Nothing has happened."))]);
  // Rows change places, and the focus goes with its object.
  [...document.querySelectorAll("[data-id]")].find((one) => one.dataset.id === focused)?.focus({ preventScroll: true });
}

// --- the connection

/** Changes the state. A frozen replica keeps its connection open, so only the missing updates give it away. */
function show(next) {
  state = next;
  clearTimeout(ageing);
  if (state === "Live") ageing = setTimeout(show, MISSED_ROUNDS * latest.round_s * 1000, "Old data");
  draw();
}

/** Reads one overview a line, for as long as they come. Returns whether to try again. */
async function read(signal) {
  const name = searched();
  const query = new URLSearchParams({ name });
  if (opened) ["namespace", "open"].forEach((field, at) => query.set(field, JSON.parse(opened)[at]));
  const silence = new AbortController();
  let timer = setTimeout(() => silence.abort(), SILENT_MS);
  const headers = { Authorization: `Bearer ${sessionStorage.getItem(KEY_NAME) ?? ""}` };
  const answer = await fetch(`overview?${query}`, { headers, signal: AbortSignal.any([signal, silence.signal]) });
  if (answer.status === 403) {
    latest = null;
    show("Locked");
    return false;
  }
  if (!answer.ok) return true;
  const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
  for (let rest = "", part; !(part = await reader.read()).done; ) {
    const lines = (rest + part.value).split("\n");
    rest = lines.pop();
    if (!lines.length) continue;
    clearTimeout(timer);
    timer = setTimeout(() => silence.abort(), SILENT_MS);
    [latest, answered] = [JSON.parse(lines.at(-1)), name];
    show("Live");
  }
  return true;
}

/** Begins anew with what is wanted now. A page that nobody sees asks nothing. */
async function follow() {
  following.abort();
  const { signal } = (following = new AbortController());
  if ((paused || document.hidden) && state !== "Locked") show("Paused");
  else if (state === "Paused") show("Connecting");
  else draw();
  while (!paused && !document.hidden && (await read(signal).catch(() => true)) && !signal.aborted) {
    show("Offline");
    await new Promise((resolve) => setTimeout(resolve, AGAIN_MS));
    if (signal.aborted) return;
  }
}

/** The key leaves the address bar, where it would be read over a shoulder or copied by mistake. */
async function arrive() {
  const [, kind, given] = location.hash.match(/^#(key|ticket)=([\w-]+)/) ?? [];
  history.replaceState(null, "", location.pathname);
  if (kind === "key") sessionStorage.setItem(KEY_NAME, given);
  if (kind === "ticket") {
    const answer = await fetch("key", { headers: { Authorization: `Bearer ${given}` } }).catch(() => null);
    if (answer?.ok) sessionStorage.setItem(KEY_NAME, await answer.text());
  }
  follow();
}

let typing;
$("search").addEventListener("input", () => {
  paused = false;
  clearTimeout(typing);
  typing = setTimeout(follow, TYPING_MS);
});
$("pause").addEventListener("click", () => {
  paused = !paused;
  follow();
});
$("objects").addEventListener("click", ({ target }) => {
  const id = target.closest("[data-id]")?.dataset.id;
  if (!id) return;
  opened = id === opened ? null : id;
  follow();
});
addEventListener("keydown", (pressed) => {
  if (pressed.key !== "/" || pressed.target === $("search")) return;
  pressed.preventDefault();
  $("search").focus();
});
addEventListener("hashchange", arrive);
document.addEventListener("visibilitychange", follow);
arrive();
