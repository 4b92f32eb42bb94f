// Keeps the page current, and dispatches its buttons.

// The server sends an overview after each read of a node, and reads each node about once a second.
const SILENCE_LIMIT_MS = 6000;

async function followOverview() {
  for (;;) {
    const connection = new AbortController();
    let watchdog;
    const resetWatchdog = () => {
      clearTimeout(watchdog);
      watchdog = setTimeout(() => connection.abort(), SILENCE_LIMIT_MS);
    };
    try {
      resetWatchdog();
      for await (const { user, overview } of lines(await request("/overview", undefined, connection.signal))) {
        resetWatchdog();
        Object.assign(page, { user, overview, connectionError: null });
        render();
        followDrills(overview.drills);
      }
      throw new Error("the stream ended");
    } catch (error) {
      page.connectionError = error.reason ? `No access: ${error.message}` : "Not live: twinsite console does not respond. Start it again, and open its new address.";
      render();
    }
    clearTimeout(watchdog);
    await sleep(1000);
  }
}

let isFollowing = false;

// Streams the progress of a running drill, and opens the report of one that this page started.
async function followDrills(drills) {
  const finished = drills.find((drill) => !drill.is_running && reportWhenFinished.delete(drill.id));
  if (finished && !byId("dialog").open) showReport(finished.id).catch((error) => notify(error.message));
  const running = drills.find((drill) => drill.is_running);
  if (!running || isFollowing) return;
  isFollowing = true;
  try {
    for await (const { progress } of stream("DrillService/FollowDrill", { drill: running.id })) {
      page.drillProgress = progress;
      render();
    }
  } catch {
    await sleep(1000); // the next overview retries, possibly at another node
  }
  isFollowing = false;
  page.drillProgress = null;
}

document.addEventListener("click", (event) => {
  const pressed = event.target.closest("[data-action]");
  if (!pressed) return;
  if (pressed.getAttribute("aria-disabled")) return notify(page.connectionError ?? "This needs a quorum.");
  const { action, target } = pressed.dataset;
  (action === "report" ? showReport(target) : confirmAction(ACTIONS[action], target)).catch((error) => notify(error.message));
});
addEventListener("hashchange", takeSecret);

takeSecret();
render();
followOverview();
