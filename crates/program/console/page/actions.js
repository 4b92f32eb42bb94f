// The actions. Each one shows its cost from a dry run, and changes nothing before it is confirmed.

const findAddress = (name) => page.overview.addresses.find((address) => address.name === name);
const findUpstream = (name) => page.overview.sites.flatMap((site) => site.upstreams).find((upstream) => upstream.name === name);
const cost = (text) => h("p", { class: "cost" }, text);
const obstacle = (text) => h("p", {}, fact({ severity: "critical", text }));
const select = (label, name, options) => h("label", {}, label, h("select", { name }, options.map(([value, text]) => h("option", { value }, text))));
const newWork = () => (page.overview.has_media ? "rooms" : "clients");
const changeText = ({ key, before, after }) => `${key}: ${before || "not set"} → ${after || "not set"}`;
const reasonField = () => h("label", {}, "Reason", h("input", { name: "reason", maxlength: 200, autocomplete: "off" }));

// Returns the sentences about a plan's effect on the present clients.
function reconnects({ rooms, tunnels, streams = 0, stranded_tunnels: stranded = 0, keeps_connections, moves_media }) {
  if (tunnels == null) return "";
  if (tunnels + streams === 0) return " No WebSocket is open.";
  const subject = (count) => ` ${counted(count, "connection")}${rooms > 0 ? ` in ${counted(rooms, "room")}` : ""}`;
  if (!keeps_connections) return `${subject(tunnels + streams)} will reconnect.`;
  const media = moves_media && rooms > 0 ? "their media may not follow, or " : "";
  const calls = stranded > 0 ? ` ${stranded} will reconnect, because ${media}their clients run on the owner's host.` : moves_media && rooms > 0 ? " Calls pause for 1 to 5 s." : "";
  return `${subject(tunnels + streams - stranded)} will stay open.${calls}`;
}

// Returns an action that is one call. `body` gets the target and the form's values.
function simpleAction({ method, body = () => ({}), describe, ...rest }) {
  return {
    ...rest,
    async preview(target, values) {
      const { mutation, ...fields } = body(target, values);
      await call(method, { ...fields, mutation: { ...mutation, dry_run: true } });
      return { content: cost(describe(target)), run: (request_id, now) => call(method, { ...body(target, now), mutation: { ...mutation, request_id } }) };
    },
  };
}

function moveAction(method, verb) {
  return {
    title: (name) => `${verb} ${name}`,
    confirm: verb,
    done: "The move has started.",
    fields: (name) => select("To", "node", [["", "the best node"], ...page.overview.sites.flatMap((site) => site.nodes
      .filter((node) => node.kind === "proxy" && node.name !== findAddress(name).owner_node).map((node) => [node.name, `${node.name} at ${site.name}`]))]),
    async preview(name, { node }) {
      const { revision } = findAddress(name);
      const { plan } = await call(method, { move: { floating_ip: name, node: node || undefined, plan_only: true } });
      if (plan.refusal) return { content: obstacle(plan.refusal) };
      const basis = plan.predicted_from_moves > 0 ? `the median of ${plan.predicted_from_moves} moves` : "by the timings";
      return {
        content: [
          cost(`From ${plan.from_name || "no owner"} to ${plan.target_name}. New connections wait about ${duration(plan.predicted_outage_ms)} (${basis}).${reconnects(plan)}`),
          h("ol", {}, plan.steps.map((step) => h("li", {}, step.what, step.at_most_ms > 0 && h("span", { class: "note" }, ` at most ${duration(step.at_most_ms)}`)))),
        ],
        // The move must be the one that the plan showed.
        run: (request_id) => call(method, {
          mutation: { request_id, expected_floating_ip_revisions: revision ? { [name]: revision } : {} },
          move: { floating_ip: name, node: plan.target_name },
        }),
      };
    },
  };
}

function drainAction(draining, verb, describe) {
  return simpleAction({
    title: (name) => `${verb} ${name}`, confirm: verb, done: draining ? "The upstream is draining." : "The drain has ended.", describe,
    method: "MaintenanceService/SetDrain", body: (upstream) => ({ upstream, draining }),
  });
}

const ACTIONS = {
  switchover: moveAction("OperationService/Switchover", "Switch over"),
  failover: moveAction("OperationService/Failover", "Fail over"),
  abort: simpleAction({
    title: (name) => `Abort the move of ${name}`, confirm: "Abort the move", done: "The move was aborted.",
    method: "OperationService/Abort", body: (floating_ip) => ({ floating_ip, reason: "aborted in the console" }),
    describe: () => "The address stays at its owner. If that owner is already fenced, the address is unserved until it is placed again.",
  }),
  pause: simpleAction({
    title: () => "Pause automatic moves", confirm: "Pause", done: "Automatic moves are paused.",
    fields: () => [select("For", "minutes", [[15, "15 minutes"], [60, "1 hour"], [240, "4 hours"], [1440, "1 day"]]), reasonField()],
    method: "MaintenanceService/Pause", body: (_, { minutes, reason }) => ({ duration_ms: minutes * 60000, reason }),
    describe: () => "No connection is interrupted. If an owner fails during the pause, its address stays unserved until the pause ends.",
  }),
  resume: simpleAction({
    title: () => "Resume automatic moves", confirm: "Resume", done: "Automatic moves are on.", method: "MaintenanceService/Resume",
    describe: () => "An address moves at once if its owner or its site has failed.",
  }),
  reset_breaker: simpleAction({
    title: () => "Reset the breaker", confirm: "Reset", done: "The breaker is closed.", method: "MaintenanceService/ResetBreaker",
    describe: () => "Automatic failovers start again. If their cause persists, each one interrupts all connections.",
  }),
  rollback: {
    title: () => "Undo the change", confirm: "Undo the change", done: "The former specification is in force.", needsAdmin: true,
    async preview(revision) {
      const { earlier, spec_revision } = await call("MaintenanceService/ListSpecs", {}), former = earlier.find((it) => String(it.revision) === revision);
      if (!former) return { content: obstacle("The cluster no longer has that specification.") };
      const { spec_json } = former, { changes = [] } = await call("MaintenanceService/CheckSpec", { spec_json, force: true });
      if (changes.length === 0) return { content: cost("The change is undone already.") };
      return {
        content: [cost(`This restores revision ${revision}, which ${former.replaced_by} replaced.`), h("ul", {}, changes.map((change) => h("li", {}, changeText(change))))],
        run: (request_id) => call("MaintenanceService/ApplySpec", { spec_json, mutation: { request_id, expected_spec_revision: spec_revision } }),
      };
    },
  },
  drain: drainAction(true, "Drain", (name) => `${name} gets no new ${newWork()}. It keeps its ${counted(findUpstream(name).connections, "connection")}.`),
  undrain: drainAction(false, "Undrain", (name) => `${name} gets new ${newWork()} again. No connection is interrupted.`),
  abort_drill: simpleAction({
    title: () => "Abort the drill", confirm: "Abort the drill", done: "The drill is stopping.",
    method: "DrillService/AbortDrill", body: () => ({ reason: "aborted in the console" }),
    describe: () => "The drill first restores the original placement. That may take one more move.",
  }),
  drill: {
    title: () => "Run a drill on this cluster",
    confirm: "Run the drill",
    done: "The drill has started.",
    async fields() {
      const { scenarios } = await call("DrillService/ListScenarios", {});
      const names = page.overview.addresses.map(({ name }) => [name, name]);
      return [select("Scenario", "scenario", scenarios.map(({ name }) => [name, name])), names.length > 1 && select("Floating IP", "floating_ip", names)];
    },
    async preview(name, { scenario, floating_ip = name }) {
      const { preview } = await call("DrillService/RunDrill", { scenario, floating_ip, dry_run: true });
      const failing = preview.guards.filter((guard) => !guard.holds), moves = preview.steps.filter((step) => step.moves).length;
      const outage = moves > 0 ? `New connections wait about ${duration(preview.predicted_outage_ms)} in ${counted(moves, "move")}.${reconnects(preview)}` : "The address does not move.";
      const content = [cost(`At most ${duration(preview.lasts_at_most_ms)}. ${outage}`), h("ol", {}, preview.steps.map((step) => h("li", {}, step.what))), failing.map((guard) => obstacle(guard.detail))];
      const run = async (request_id) => {
        for await (const { accepted } of stream("DrillService/RunDrill", { mutation: { request_id }, scenario, floating_ip })) {
          if (accepted) return reportWhenFinished.add(accepted.drill);
        }
      };
      return { content, run: failing.length === 0 && run };
    },
  },
  report: { isRead: true },
};

// The drills that this page started.
const reportWhenFinished = new Set();

function openDialog(title, ...content) {
  const dialog = byId("dialog");
  dialog.replaceChildren(h("h2", { id: "dialog-title" }, title), ...present(content));
  byId("notice").replaceChildren();
  if (!dialog.open) dialog.showModal();
}

function closeButton(label) {
  const element = h("button", { type: "button", autofocus: "" }, label);
  element.onclick = () => byId("dialog").close();
  return element;
}

async function showReport(id) {
  const html = await (await request(`/report/${id}`)).text();
  openDialog(`Report of drill ${id}`, h("iframe", { sandbox: "", title: "Drill report", srcdoc: html }), h("div", { class: "buttons" }, closeButton("Close")));
}

// Shows an action's form and its preview. The focus starts at Cancel, so that a stray Enter changes nothing.
async function confirmAction(action, target) {
  const form = h("form", {}, await action.fields?.(target));
  const result = h("div", { id: "preview", "aria-live": "polite" });
  const confirm = h("button", { type: "button", class: "primary" }, action.confirm);
  const values = () => Object.fromEntries(new FormData(form));
  let newest = null;
  const show = (preview) => {
    newest = preview;
    result.replaceChildren(...present([preview.content]));
    confirm.setAttribute("aria-disabled", !preview.run);
  };
  const refresh = async (warning) => {
    const pending = { content: h("p", { class: "note" }, "Asking the cluster…") };
    show(pending);
    const preview = await action.preview(target, values()).catch((error) => ({ content: obstacle(error.message) }));
    // One preview has one request id, so that a second attempt after a timeout is not applied twice.
    if (newest === pending) show({ ...preview, content: [warning, preview.content], requestId: crypto.randomUUID() });
  };
  form.onsubmit = (event) => event.preventDefault();
  form.onchange = (event) => event.target.tagName === "SELECT" && refresh();
  confirm.onclick = async () => {
    const confirmed = newest;
    if (!confirmed.run) return;
    show({ content: confirmed.content });
    try {
      await confirmed.run(confirmed.requestId, values());
      if (confirm.isConnected) byId("dialog").close();
      notify(action.done);
    } catch (error) {
      if (error.reason === "REVISION_MISMATCH") return refresh(obstacle("The cluster changed meanwhile, so nothing was done. This is the new plan."));
      show(confirmed);
      result.append(obstacle(error.message));
    }
  };
  openDialog(action.title(target), form, result, h("div", { class: "buttons" }, closeButton("Cancel"), confirm));
  await refresh();
}

let noticeTimer;
function notify(text) {
  byId("notice").replaceChildren(h("p", {}, text));
  clearTimeout(noticeTimer);
  noticeTimer = setTimeout(() => byId("notice").replaceChildren(), 6000);
}
