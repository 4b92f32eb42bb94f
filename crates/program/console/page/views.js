// Draws the overview. `page` holds the newest data.

const page = { overview: null, user: null, connectionError: null, drillProgress: null };

function render() {
  const { overview, user, connectionError } = page;
  const headline = connectionError ? { severity: "unknown", text: connectionError } : (overview?.headline ?? { severity: "unknown", text: "Connecting…" });
  document.title = `${headline.text} · ${overview?.cluster || "twinsite"}`;
  update(byId("header"), h("h1", {}, overview?.cluster || "twinsite"), overview && !connectionError && fact(overview.quorum),
    h("span", { class: "note" }, user && `${user.name.replace(/^(\S+) \1$/, "$1")}${mayOperate() ? "" : " · read-only"}`));
  update(byId("headline"), h("p", { class: `headline ${headline.severity}` }, fact(headline)));
  byId("cluster").className = connectionError || overview?.is_reachable === false ? "stale" : "";
  if (!overview) return;
  // On a phone, the buttons of an address would push the problems off the screen.
  const addresses = overview.addresses.map(addressView), problems = problemsView(overview);
  update(byId("cluster"), NARROW.matches ? [problems, addresses] : [addresses, problems], overview.sites.length > 0 &&
    h("div", { class: "columns" },
      h("div", {}, sitesView(overview), trafficView(overview)),
      h("div", {}, timelineView(overview), drillsView(overview), listView("Redis", overview.redis), listView("Certificates", overview.certificates), eventsView(overview))));
}

const mayOperate = () => page.user?.role !== "viewer";
const section = (title, ...content) => h("section", { "data-key": title, "aria-label": title }, h("h2", {}, title), content);

const NARROW = matchMedia("(max-width: 700px)");
// Returns a section that folds. On a phone it begins folded, so that the address and the problems fit on the screen.
const panel = (title, ...content) => h("section", { "data-key": title, "aria-label": title },
  h("details", { class: "panel", open: !NARROW.matches && "" }, h("summary", {}, h("h2", {}, title)), content));
NARROW.addEventListener("change", () => document.querySelectorAll(".panel").forEach((it) => (it.open = !NARROW.matches)));

// Returns the button of an action. A viewer gets none, and no change is possible without a quorum.
function button(label, action, target = "", name = null, key = action, helps = false) {
  const isOff = !page.overview.has_quorum || page.connectionError != null;
  const isAllowed = ACTIONS[action].needsAdmin ? page.user?.role === "admin" : mayOperate() || ACTIONS[action].isRead;
  return isAllowed && h("button",
    { type: "button", class: helps && "primary", "data-key": key, "data-action": action, "data-target": target, "aria-label": name, "aria-disabled": isOff && "true" }, label);
}

function addressView(address, index) {
  const item = (term, value) => h("div", {}, h("dt", {}, term), h("dd", {}, fact(value)));
  // In an outage, the one button that helps stands out. A problem may have it already.
  const isDown = address.owner.severity === "critical" || address.served.severity === "critical";
  const isOffered = page.overview.problems.some((problem) => problem.action && problem.severity === "critical");
  const buttons = present([
    isDown && address.has_able_standby && button("Fail over…", "failover", address.name, null, "failover", !isOffered && page.overview.has_quorum),
    // One button has both tasks, so that it keeps the focus during a move.
    !address.is_fixed && (address.moving ? button("Abort the move…", "abort", address.name, null, "move") : button("Switch over…", "switchover", address.name, null, "move")),
    index === 0 && (page.overview.is_paused ? button("Resume…", "resume") : button("Pause…", "pause")),
  ]);
  // The reasons against a failover must not outshout the problem that causes them.
  const [verdict, reasons] = address.failover.severity === "good" ? [address.failover.text] : address.failover.text.split(/: (.*)/s);
  const failover = h("div", {}, h("dt", {}, "Failover"), h("dd", {}, fact({ ...address.failover, text: verdict })),
    reasons && h("dd", { class: "reasons" }, withCommands(reasons)));
  return section(`${address.name} · ${address.address}${address.joins ? ` · second entrance to ${address.joins}` : ""}`,
    h("dl", { class: "facts" }, item("Owner", address.owner), item("Served, as seen from outside", address.served), failover),
    address.spare && h("dl", { class: "facts" },
      h("div", {}, h("dt", {}, `Rehearsals: the spare ${address.spare}`), ...address.rehearsals.map((it) => h("dd", {}, fact(it))))),
    address.proof_counts && h("details", { "data-key": `proofs-${address.name}` },
      h("summary", {}, `The clients' path: ${address.proof_counts}`),
      h("ul", {}, ...address.proofs.map((it) => h("li", {}, fact(it))))),
    // Without a quorum, the running outage is not recorded yet.
    address.availability && page.overview.has_quorum && h("p", { class: "note" }, `Availability: ${address.availability.text}`),
    buttons.length > 0 && h("div", { class: "buttons" }, buttons));
}

function lengthOf({ outage_ms, duration_ms, is_outage_lower_bound }) {
  if (outage_ms == null) return duration(duration_ms);
  return outage_ms === 0 ? "no outage" : `outage ${is_outage_lower_bound ? "at least " : ""}${duration(outage_ms)}`;
}

// Shows a runbook without the marks of Markdown, except those of commands.
function runbookView({ path, lines }) {
  if (lines.length === 0) return h("p", { class: "note" }, `Runbook: ${path}`);
  const plain = (line) => line.replace(/^- \*(\w+:)\*/, "$1").replaceAll("**", "").replace(/\[([^\]]+)\]\([^)]+\)/g, "$1");
  return h("details", { class: "note" }, h("summary", {}, "Runbook"), lines.map((line) => h("p", {}, withCommands(plain(line)))), h("p", {}, `From ${path}`));
}

function problemsView({ problems, addresses, headline }) {
  const labels = { resume: "Resume…", reset_breaker: "Reset the breaker…", failover: "Fail over…", rollback: "Undo the change…" };
  const unserved = addresses.find((address) => address.served.severity === "critical") ?? addresses[0];
  const firstAid = problems.find((problem) => problem.action && problem.severity === "critical");
  return problems.length > 0 && section("Problems", h("ul", {}, problems.map((problem) =>
    h("li", { class: `problem row ${problem.severity}` },
      h("div", {}, h("h3", {}, fact({ severity: problem.severity, text: problem.title })), problem.consequence !== `${headline.text}.` && h("p", {}, problem.consequence),
        h("p", {}, withCommands(problem.remedy)),
        problem.details.map((line) => h("p", { class: "note" }, withCommands(line))), problem.runbook && runbookView(problem.runbook)),
      problem.action && button(labels[problem.action], problem.action, problem.spec_revision ?? problem.ip ?? unserved?.name, null, problem.action, problem === firstAid)))));
}

// Draws the sites and their links: the serving sites below, and the others above.
function mapView({ sites, links, addresses }) {
  const WIDTH = 400, BOX = { width: 128, height: 74 };
  const serves = (site) => site.nodes.some((node) => node.kind !== "witness");
  const rows = [sites.filter((site) => !serves(site)), sites.filter(serves)].filter((row) => row.length > 0);
  const width = Math.max(WIDTH, ...rows.map((row) => row.length * 200));
  const centres = new Map(rows.flatMap((row, y) => row.map((site, x) => {
    const share = row.length === 1 ? 0.5 : x / (row.length - 1);
    return [site.name, { x: 2 + BOX.width / 2 + share * (width - BOX.width - 4), y: 2 + BOX.height / 2 + y * 116 }];
  })));
  const link = ({ sites: ends, status }) => {
    const [from, to] = ends.map((name) => centres.get(name));
    return h("g", {}, h("line", { class: status.severity, x1: from.x, y1: from.y, x2: to.x, y2: to.y }),
      h("text", { class: `delay ${status.severity}`, x: (from.x + to.x) / 2, y: (from.y + to.y) / 2 + 4 }, status.text));
  };
  const box = (site) => {
    const { x, y } = centres.get(site.name), owned = addresses.filter((address) => address.owner_site === site.name);
    const step = Math.min(22, (BOX.width - 24) / site.nodes.length);
    const dot = ({ status }, index) => {
      const cx = x + (index - (site.nodes.length - 1) / 2) * step;
      return h("g", { class: status.severity }, h("circle", { cx, cy: y + 2, r: 8 }),
        h("text", { class: "mark", x: cx, y: y + 6 }, { unknown: "?", warning: "!" }[status.severity] ?? ({ leader: "★", down: "✕" }[status.text] ?? "✓")));
    };
    const isDown = site.nodes.length > 0 && site.nodes.every((node) => node.status.text === "down");
    const isServed = owned.length > 0 && owned.every((address) => address.served.severity === "good");
    const isBroken = isDown || owned.some((address) => address.served.severity === "critical");
    const held = owned.length > 1 ? `${owned.length} floating IPs` : owned[0]?.address.length > 18 ? owned[0].name : owned[0]?.address;
    const standby = site.lacks_upstream ? "no upstream" : "standby";
    const caption = isDown ? "down" : isBroken ? "does not serve" : (held ?? (serves(site) ? standby : site.nodes.length > 0 ? "witness" : ""));
    const state = isBroken ? "broken" : isServed && "owner";
    return h("g", {}, h("rect", { class: state, x: x - BOX.width / 2, y: y - BOX.height / 2, rx: 9, ...BOX }),
      h("text", { class: "name", x, y: y - 16 }, site.name), site.nodes.map(dot), h("text", { class: state, x, y: y + 28 }, caption));
  };
  const label = `Round trips: ${links.map((it) => `${it.sites.join(" to ")} ${it.status.text}`).join(", ")}`;
  return h("svg", { class: "map", role: "img", "aria-label": label, viewBox: `0 0 ${width} ${BOX.height + 4 + (rows.length - 1) * 116}` }, links.map(link), sites.map(box));
}

function sitesView(overview) {
  const row = (name, status, note, action) => h("li", { class: "row", "data-key": name },
    h("div", { class: "host" }, fact({ severity: status.severity, text: `${name}: ${status.text}` }), h("span", { class: "note" }, note)), action);
  const node = (it) => {
    const owns = overview.addresses.filter((address) => address.owner_node === it.name).map((address) => `owns ${address.address}`);
    const load = present([it.rooms > 0 && counted(it.rooms, "room"), it.connections != null && counted(it.connections, "connection"), it.carrying]);
    return row(it.name, it.status, [it.kind, ...(owns.length > 2 ? [`owns ${owns.length} floating IPs`] : owns), ...load].join(" · "));
  };
  const upstream = (it) => row(it.name, it.status, it.connections != null && counted(it.connections, "connection"),
    it.is_draining ? button("Undrain…", "undrain", it.name, `Undrain ${it.name}`) : button("Drain…", "drain", it.name, `Drain ${it.name}`));
  const site = (it) => h("div", { class: "site", "data-key": it.name }, h("h3", {}, it.name),
    h("ul", { class: "rows", "aria-label": `Nodes at ${it.name}` }, it.nodes.map(node)),
    it.upstreams.length > 0 && h("h4", { class: "note" }, "Upstreams"),
    h("ul", { class: "rows upstreams", "aria-label": `Upstreams at ${it.name}` }, it.upstreams.map(upstream), it.upstream_count > it.upstreams.length &&
      h("li", { class: "note" }, withCommands(`${it.upstream_count - it.upstreams.length} more: \`twinsite upstream list\``))));
  return panel("Sites", mapView(overview), overview.sites.map(site));
}

const listView = (title, facts) => facts.length > 0 && panel(title, h("ul", {}, facts.map((it) => h("li", {}, fact(it)))));

// Draws one small plot of the last 15 minutes, from zero to its own maximum. An interval without a value is a gap.
function plot(values, tone, label) {
  const top = Math.max(...values.map((value) => value ?? 0)) || 1;
  const bars = values.map((value, x) => (value > 0 ? `M${x} 20v${-Math.max(1, (20 * value) / top)}h0.8V20z` : ""));
  return h("td", {}, h("svg", { class: "plot", style: `--tone: var(--${tone})`, viewBox: `0 0 ${values.length} 20`, preserveAspectRatio: "none", "aria-hidden": "true" },
    h("path", { d: bars.join("") })), label);
}

function trafficView({ traffic }) {
  const row = ({ name, requests, errors, latency_ms, points }) => h("tr", { "data-key": name }, h("th", { scope: "row" }, name),
    plot(points.map((it) => it.requests), "accent", requests.toLocaleString()),
    plot(points.map((it) => it.errors), "critical", errors === 0 ? "none" : `${errors.toLocaleString()} (${Number(((100 * errors) / requests).toPrecision(2))} %)`),
    plot(points.map((it) => (it.requests > 0 ? it.duration_us / it.requests : null)), "observe", latency_ms < 10 ? `${latency_ms.toFixed(1)} ms` : duration(latency_ms)));
  const table = (kind, rows) => rows.length > 0 && h("table", { class: "traffic", "data-key": kind },
    h("thead", {}, h("tr", {}, [kind, "Requests", "Errors", "Mean latency"].map((title) => h("th", { scope: "col", class: "note" }, title)))), h("tbody", {}, rows.map(row)));
  return panel("Traffic, last 15 minutes", traffic.routes.length === 0 && h("p", { class: "note" }, "No requests."), table("Route", traffic.routes), table("Upstream", traffic.upstreams));
}

// Returns the phases of an entry without its drain. Clients are served during a drain, and it would dwarf the rest.
function drawnPhases({ phases }) {
  const drain = phases.find((phase) => phase.name === "drain" && phase !== phases.at(-1));
  const shift = (phase) => (drain && phase.offset_ms >= drain.offset_ms + drain.duration_ms ? drain.duration_ms : 0);
  return phases.filter((phase) => phase !== drain).map((phase) => ({ ...phase, offset_ms: phase.offset_ms - shift(phase) }));
}

// Draws all entries on one scale, which ends at a round time.
function timelineView({ timeline, now_ms, has_media }) {
  if (timeline.length === 0) return panel("Timeline", h("p", { class: "note" }, "No moves yet."));
  const longest = Math.max(10, ...timeline.flatMap(drawnPhases).map((phase) => phase.offset_ms + phase.duration_ms));
  const scale = [1, 2, 4, 6, 10].map((factor) => factor * 10 ** Math.floor(Math.log10(longest))).find((end) => end >= longest);
  const tone = (name) => `--tone: var(--${name})`;
  const segment = (phase) => h("span", { title: `${phase.name}: ${duration(phase.duration_ms)}`,
    style: `${tone(phase.name)}; left: ${(100 * phase.offset_ms) / scale}%; width: ${(100 * phase.duration_ms) / scale}%` });
  const entry = (it) => h("li", { class: "entry", "data-key": `${it.began_ms} ${it.title}` },
    h("details", {}, h("summary", {}, it.title, " ", h("span", { class: "note" }, lengthOf(it), " · ", fact(it.outcome)),
      h("span", { class: "note when" }, clock(it.began_ms), ` · ${duration(Math.max(1000, Math.round((now_ms - it.began_ms) / 1000) * 1000))} ago`)),
      h("ul", { class: "note" }, it.evidence.map((line) => h("li", {}, line)),
        it.phases.map((phase) => h("li", {}, h("b", {}, `${phase.name} ${duration(phase.duration_ms)}`), " ", phase.detail)))),
    h("div", { class: "bar", role: "img", "aria-label": it.phases.map((phase) => `${phase.name} ${duration(phase.duration_ms)}`).join(", ") }, drawnPhases(it).map(segment)));
  const names = present(["detect", "fence", "move", "observe", has_media && "announce", "verify"]);
  return panel("Timeline", h("ul", {}, timeline.map(entry)),
    h("div", { class: "axis note", "aria-hidden": "true" }, [0, 0.5, 1].map((share) => h("span", {}, duration(share * scale)))),
    h("ul", { class: "legend note", "aria-hidden": "true" }, names.map((name) => h("li", { style: tone(name) }, name))));
}

function drillsView({ drills }) {
  const progress = page.drillProgress;
  const drill = (it) => h("li", { "data-key": it.id },
    h("div", { class: "row" }, h("span", {}, fact({ ...it.outcome, text: `${it.name}: ${it.outcome.text}` }), " ", h("span", { class: "note" }, `by ${it.by}`)),
      it.is_running ? button("Abort…", "abort_drill", it.id, "Abort the drill") : button("Report", "report", it.id)),
    it.is_running && progress && h("p", { id: "drill-progress" }, progress.aborting ? `Aborting: ${progress.aborting}. ` : "", progress.what, h("br", {}),
      h("span", { class: "note" }, `${progress.probes_ok} probes answered, ${progress.probes_failed} failed; longest gap ${duration(progress.gap_ms)}`)));
  const start = !drills.some((it) => it.is_running) && button("Run a drill…", "drill", page.overview.addresses[0]?.name);
  return panel("Drills", drills.length > 0 ? h("ul", { class: "rows" }, drills.map(drill)) : h("p", { class: "note" }, "No drills yet."),
    start && h("div", { class: "buttons" }, start));
}

function eventsView({ events }) {
  return events.length > 0 && panel("Events", h("ul", { class: "events", tabindex: 0, "aria-label": "Events, the newest first" },
    events.map((event) => h("li", {}, clock(event.at_ms), event.text))));
}
