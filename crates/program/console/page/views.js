// Draws the overview. `page` holds the newest data.

const page = { overview: null, user: null, connectionError: null, drillProgress: null };

function render() {
  const { overview, user, connectionError } = page;
  const headline = connectionError ? { severity: "unknown", text: connectionError } : (overview?.headline ?? { severity: "unknown", text: "Connecting…" });
  document.title = `${headline.text} · ${overview?.cluster || "twinsite"}`;
  update(byId("header"), h("h1", {}, overview?.cluster || "twinsite"), overview && !connectionError && fact(overview.quorum),
    h("span", { class: "note" }, user && `${user.name}${mayOperate() ? "" : " · read-only"}`));
  update(byId("headline"), h("p", { class: `headline ${headline.severity}` }, fact(headline)));
  byId("cluster").className = connectionError ? "stale" : "";
  if (!overview) return;
  update(byId("cluster"), overview.addresses.map(addressView), problemsView(overview), overview.is_reachable &&
    h("div", { class: "columns" },
      h("div", {}, sitesView(overview)),
      h("div", {}, timelineView(overview), drillsView(overview), listView("Redis", overview.redis), listView("Certificates", overview.certificates), eventsView(overview))));
}

const mayOperate = () => page.user?.role !== "viewer";
const section = (title, ...content) => h("section", { "data-key": title, "aria-label": title }, h("h2", {}, title), content);

// Returns the button of an action. A viewer gets none, and no change is possible without a quorum.
function button(label, action, target = "", name = null, key = action) {
  const isOff = !page.overview.has_quorum || page.connectionError != null;
  return (mayOperate() || ACTIONS[action].isRead) && h("button",
    { type: "button", "data-key": key, "data-action": action, "data-target": target, "aria-label": name, "aria-disabled": isOff && "true" }, label);
}

function addressView(address, index) {
  const item = (term, value) => h("div", {}, h("dt", {}, term), h("dd", {}, fact(value)));
  const buttons = present([
    // One button has both tasks, so that it keeps the focus during a move.
    address.moving ? button("Abort the move…", "abort", address.name, null, "move") : button("Switch over…", "switchover", address.name, null, "move"),
    address.owner.severity === "critical" && button("Fail over…", "failover", address.name),
    index === 0 && (page.overview.is_paused ? button("Resume…", "resume") : button("Pause…", "pause")),
  ]);
  return section(`${address.name} · ${address.address}`,
    h("dl", { class: "facts" }, item("Owner", address.owner), item("Served, as seen from outside", address.served), item("Failover", address.failover)),
    buttons.length > 0 && h("div", { class: "buttons" }, buttons));
}

function problemsView({ problems, addresses }) {
  const labels = { resume: "Resume…", reset_breaker: "Reset the breaker…", failover: "Fail over…" };
  const unserved = addresses.find((address) => address.served.severity === "critical") ?? addresses[0];
  return problems.length > 0 && section("Problems", h("ul", {}, problems.map((problem) =>
    h("li", { class: `problem row ${problem.severity}` },
      h("div", {}, h("h3", {}, fact({ severity: problem.severity, text: problem.title })), h("p", {}, problem.consequence, " ", withCommands(problem.remedy))),
      problem.action && button(labels[problem.action], problem.action, unserved?.name)))));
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
        h("text", { class: "mark", x: cx, y: y + 6 }, { leader: "★", down: "✕" }[status.text] ?? "✓"));
    };
    const caption = owned.length > 1 ? `${owned.length} floating IPs` : owned[0] ? `has ${owned[0].name}` : serves(site) ? "standby" : site.nodes.length > 0 ? "witness" : "";
    return h("g", {}, h("rect", { class: owned.length > 0 && "owner", x: x - BOX.width / 2, y: y - BOX.height / 2, rx: 9, ...BOX }),
      h("text", { class: "name", x, y: y - 16 }, site.name), site.nodes.map(dot), h("text", { class: owned.length > 0 && "address", x, y: y + 28 }, caption));
  };
  const label = `Round trips: ${links.map((it) => `${it.sites.join(" to ")} ${it.status.text}`).join(", ")}`;
  return h("svg", { class: "map", role: "img", "aria-label": label, viewBox: `0 0 ${width} ${BOX.height + 4 + (rows.length - 1) * 116}` }, links.map(link), sites.map(box));
}

function sitesView(overview) {
  const row = (name, status, note, action) => h("li", { class: "row", "data-key": name },
    h("div", { class: "host" }, fact({ severity: status.severity, text: `${name}: ${status.text}` }), h("span", { class: "note" }, note)), action);
  const node = (it) => {
    const owns = overview.addresses.filter((address) => address.owner_node === it.name).map((address) => `has ${address.name}`);
    const load = it.rooms == null ? [] : [counted(it.rooms, "room"), counted(it.connections, "connection")];
    return row(it.name, it.status, [it.kind, ...(owns.length > 2 ? [`has ${owns.length} floating IPs`] : owns), ...load].join(" · "));
  };
  const upstream = (it) => row(it.name, it.status, it.connections != null && counted(it.connections, "connection"),
    it.is_draining ? button("Undrain…", "undrain", it.name, `Undrain ${it.name}`) : button("Drain…", "drain", it.name, `Drain ${it.name}`));
  const site = (it) => h("div", { class: "site", "data-key": it.name }, h("h3", {}, it.name),
    h("ul", { class: "rows" }, it.nodes.map(node), it.upstreams.map(upstream), it.upstream_count > it.upstreams.length &&
      h("li", { class: "note" }, withCommands(`${it.upstream_count - it.upstreams.length} more: \`twinsite upstream list\``))));
  return section("Sites", mapView(overview), overview.sites.map(site));
}

const listView = (title, facts) => facts.length > 0 && section(title, h("ul", {}, facts.map((it) => h("li", {}, fact(it)))));

// Draws all entries on one scale, which ends at a round time.
function timelineView({ timeline }) {
  if (timeline.length === 0) return section("Timeline", h("p", { class: "note" }, "No moves yet."));
  const longest = Math.max(10, ...timeline.map((entry) => entry.duration_ms));
  const scale = [1, 2, 4, 6, 10].map((factor) => factor * 10 ** Math.floor(Math.log10(longest))).find((end) => end >= longest);
  const tone = (name) => `--tone: var(--${name})`;
  const segment = (phase) => h("span", { title: `${phase.name}: ${duration(phase.duration_ms)}`,
    style: `${tone(phase.name)}; left: ${(100 * phase.offset_ms) / scale}%; width: ${(100 * phase.duration_ms) / scale}%` });
  const entry = (it) => h("li", { class: "entry", "data-key": `${it.began_ms} ${it.title}` },
    h("details", {}, h("summary", {}, it.title, " ", h("span", { class: "note" }, duration(it.duration_ms), " · ", fact(it.outcome))),
      h("ul", { class: "note" }, h("li", {}, clock(it.began_ms)), it.evidence.map((line) => h("li", {}, line)),
        it.phases.map((phase) => h("li", {}, h("b", {}, `${phase.name} ${duration(phase.duration_ms)}`), " ", phase.detail)))),
    h("div", { class: "bar", role: "img", "aria-label": it.phases.map((phase) => `${phase.name} ${duration(phase.duration_ms)}`).join(", ") }, it.phases.map(segment)));
  const names = ["decide", "drain", "fence", "move", "observe", "announce", "verify"];
  return section("Timeline", h("ul", {}, timeline.map(entry)),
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
  return section("Drills", drills.length > 0 ? h("ul", { class: "rows" }, drills.map(drill)) : h("p", { class: "note" }, "No drills yet."),
    start && h("div", { class: "buttons" }, start));
}

function eventsView({ events }) {
  return events.length > 0 && section("Events", h("ul", { class: "events", tabindex: 0, "aria-label": "Events, the newest first" },
    events.map((event) => h("li", {}, clock(event.at_ms), event.text))));
}
