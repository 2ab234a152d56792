// Draws the timeline of a study on a canvas: a row for each rank, and a bar for each job. `client/stats/timeline.py`
// describes the data. The script also runs in the file that `penstock job timeline` writes.
"use strict";
(() => {
  const FIELDS = 9; // The number of values for each bar.
  const AXIS = 22, TITLE = 20; // The heights of the time axis and of a pool's title, in pixels.
  const LEFT = 34, RIGHT = 8;
  const LABELS = {
    done: "done", retry: "done on a retry", running: "running", failed: "failed", lost: "lost with its pool",
    interrupted: "interrupted", returned: "put back", cancelled: "cancelled", idle: "idle or other jobs", lostpool: "pool lost",
  };
  const STEPS = [1, 2, 5, 10, 20, 50, 100, 200, 500, ...[1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10800, 21600, 43200, 86400].map((s) => 1000 * s)];
  const clock = new Intl.DateTimeFormat(undefined, { hour: "2-digit", minute: "2-digit", second: "2-digit", hourCycle: "h23" });
  const day = new Intl.DateTimeFormat("sv", { year: "numeric", month: "2-digit", day: "2-digit" });

  let box, canvas, legend, tip, source, data, tops, starts, rowHeight, height;
  let zoomed = null; // The visible times as [from, to], or null if the whole study is visible.
  let drag = null;
  let chosen = -1; // The position in `data.bars` of the bar under the pointer, or -1.

  function make(name, parent, className = "", text = "") {
    const element = parent.appendChild(document.createElement(name));
    element.className = className;
    element.textContent = text;
    return element;
  }

  function duration(ms) {
    if (ms < 999.5) return `${Number(ms.toPrecision(ms < 100 ? 2 : 3))} ms`;
    const [size, unit] = ms < 1e5 ? [1e3, "s"] : ms < 6e6 ? [6e4, "min"] : [36e5, "h"];
    return `${Number((ms / size).toPrecision(3))} ${unit}`;
  }

  const size = (kib) => (kib < 1 << 20 ? `${Math.round(kib / 1024)} MiB` : `${(kib / (1 << 20)).toFixed(1)} GiB`);
  const visible = () => zoomed ?? [0, data.length_ms];
  const width = () => canvas.clientWidth - LEFT - RIGHT;
  const timeAt = (x) => visible()[0] + ((x - LEFT) / width()) * (visible()[1] - visible()[0]);

  // -- setting up -----------------------------------------------------------------------------------------------------

  function refresh() {
    const text = document.getElementById("timeline-data")?.textContent;
    const found = document.querySelector(".timeline");
    if (!text || !found || (text === source && found === box)) return;
    if (found !== box) build(found);
    [source, data, chosen] = [text, JSON.parse(text), -1];
    layOut();
    draw();
  }

  function build(found) {
    box = found;
    box.replaceChildren();
    const bar = make("div", box, "bar");
    legend = make("ul", bar, "marks");
    const buttons = make("span", bar, "end");
    for (const [text, act] of [["Zoom in", () => zoom(0.5)], ["Zoom out", () => zoom(2)], ["Whole study", () => show(0, Infinity)]]) {
      const button = make("button", buttons, "", text);
      button.type = "button";
      button.addEventListener("click", act);
    }
    canvas = make("canvas", box);
    canvas.tabIndex = 0;
    canvas.setAttribute("role", "img");
    canvas.setAttribute("aria-label", "The jobs on each rank over time. The keys + and - zoom, and the arrow keys move.");
    make("p", box, "quiet", "Drag across a time range to zoom in, or hold Ctrl and scroll. Hold Shift and drag to move. Click a bar for its job.");
    tip = make("div", box, "tip");
    tip.hidden = true;
    listen();
    new ResizeObserver(() => data && draw()).observe(box);
  }

  function layOut() {
    const { rows, bars, pools } = data;
    rowHeight = Math.max(2, Math.min(22, Math.floor(560 / rows.length)));
    const title = pools.length > 200 ? 1 : TITLE;
    let y = AXIS;
    tops = rows.map(([pool], at) => {
      y += (at ? rowHeight : 0) + (at && rows[at - 1][0] === pool ? 0 : title);
      return y;
    });
    height = y + rowHeight + 4;
    starts = new Array(rows.length + 1).fill(bars.length); // The position of each row's first bar.
    const used = new Set(["idle"]);
    for (let at = bars.length - FIELDS; at >= 0; at -= FIELDS) {
      starts[bars[at]] = at;
      used.add(data.styles[bars[at + 1]]);
    }
    for (let row = rows.length - 1; row >= 0; row--) starts[row] = Math.min(starts[row], starts[row + 1]);
    if (data.periods.some((period) => period[4] === "lost" && period[3] <= data.length_ms)) used.add("lostpool");
    legend.replaceChildren();
    for (const [style, label] of Object.entries(LABELS)) {
      const item = make("li", legend);
      make("i", item, `swatch ${style}`);
      item.append(` ${label}`);
      item.hidden = !used.has(style);
    }
  }

  // -- drawing --------------------------------------------------------------------------------------------------------

  const color = (style) => getComputedStyle(legend.querySelector(`.${style}`)).color;

  function draw() {
    const scale = devicePixelRatio || 1;
    canvas.style.height = `${height}px`;
    canvas.width = canvas.clientWidth * scale;
    canvas.height = height * scale;
    const pen = canvas.getContext("2d");
    pen.scale(scale, scale);
    pen.font = "11.5px system-ui, sans-serif";
    pen.textBaseline = "middle";
    const [from, to] = visible();
    const xOf = (ms) => Math.min(canvas.clientWidth + 9, Math.max(-9, LEFT + ((ms - from) / (to - from)) * width()));
    drawLabels(pen, xOf);
    pen.beginPath();
    pen.rect(LEFT, AXIS, width() + 1, height);
    pen.clip();
    const thick = rowHeight > 4 ? rowHeight - 2 : rowHeight;
    const rowsOf = data.pools.map(() => []);
    data.rows.forEach(([pool], row) => rowsOf[pool].push(row));
    pen.fillStyle = color("idle");
    for (const [pool, ranks, began, ended] of data.periods) {
      for (const row of rowsOf[pool]) if (data.rows[row][1] < ranks) pen.fillRect(xOf(began), tops[row], xOf(ended) - xOf(began), thick);
    }
    const { bars } = data;
    data.styles.forEach((style, number) => { // Failures come later in the list, so they are drawn on top.
      pen.fillStyle = color(style);
      for (let at = 0; at < bars.length; at += FIELDS) {
        if (bars[at + 1] !== number || bars[at + 2] > to || bars[at + 2] + bars[at + 3] < from) continue;
        const x = xOf(bars[at + 2]);
        const length = xOf(bars[at + 2] + bars[at + 3]) - x;
        pen.globalAlpha = number < 2 ? 0.25 + 0.0075 * bars[at + 4] : 1;
        pen.fillRect(x, tops[bars[at]], length > 3 ? length - 1 : Math.max(length, number ? 2 : 0.3), thick);
      }
    });
    pen.globalAlpha = 1;
    pen.fillStyle = color("lostpool");
    for (const [pool, , , ended, how] of data.periods) {
      if (how !== "lost" || !rowsOf[pool].length) continue;
      const [top, bottom] = [tops[rowsOf[pool][0]] - 3, tops[rowsOf[pool].at(-1)] + rowHeight + 1];
      pen.fillRect(xOf(ended) - 1, top, 3, bottom - top);
      pen.fillText("pool lost", xOf(ended) + 7, (top + bottom) / 2);
    }
    pen.strokeStyle = pen.fillStyle = getComputedStyle(box).color;
    if (chosen >= 0) {
      const x = xOf(bars[chosen + 2]);
      pen.strokeRect(x, tops[bars[chosen]], Math.max(2, xOf(bars[chosen + 2] + bars[chosen + 3]) - x), thick);
    }
    if (drag?.isMoved && !drag.isPan) {
      pen.globalAlpha = 0.15;
      pen.fillRect(drag.x, AXIS, drag.now - drag.x, height);
    }
    canvas.dataset.visible = `${Math.round(from)}-${Math.round(to)}`;
  }

  function drawLabels(pen, xOf) {
    const [from, to] = visible();
    const least = ((to - from) * 110) / Math.max(110, width());
    const step = STEPS.find((each) => each >= least) ?? 864e5 * Math.ceil(least / 864e5);
    const zone = new Date(data.start_ms).getTimezoneOffset() * 6e4; // Put the ticks at round local times.
    const quiet = getComputedStyle(box.querySelector("p")).color;
    for (let at = Math.ceil((data.start_ms + from - zone) / step) * step + zone; at <= data.start_ms + to; at += step) {
      const x = xOf(at - data.start_ms);
      pen.fillStyle = color("idle");
      pen.fillRect(x, 4, 1, height);
      pen.fillStyle = quiet;
      const text = step >= 864e5 ? day.format(at) : clock.format(at).slice(0, step >= 6e4 ? 5 : 8);
      if (x + 56 < canvas.clientWidth) pen.fillText(step < 1000 ? `${text}.${String(at % 1000).padStart(3, "0")}` : text, x + 4, 10);
    }
    let free = 0; // The lowest position that has no label yet.
    data.rows.forEach(([pool, rank], row) => {
      if (data.pools.length <= 200 && data.rows[row - 1]?.[0] !== pool) {
        pen.fillStyle = getComputedStyle(box).color;
        pen.fillText(data.pools[pool], LEFT, tops[row] - TITLE / 2 + 1);
      }
      if (rank < 0 || tops[row] < free) return;
      pen.fillStyle = quiet;
      pen.fillText(rank, LEFT - 6 - pen.measureText(rank).width, tops[row] + rowHeight / 2);
      free = tops[row] + 13;
    });
  }

  // -- zooming and pointing -------------------------------------------------------------------------------------------

  function show(from, to) {
    const length = Math.max(1, to - from);
    from = Math.max(0, Math.min(from, data.length_ms - length));
    zoomed = length >= data.length_ms ? null : [from, from + length];
    draw();
  }

  function zoom(factor, at = (visible()[0] + visible()[1]) / 2) {
    show(at - (at - visible()[0]) * factor, at + (visible()[1] - at) * factor);
  }

  const move = (ms) => show(visible()[0] + ms, visible()[1] + ms);

  // Return the position of the bar nearest to a point, if one is within a few pixels, or else -1.
  function barAt(x, y) {
    const row = tops.findIndex((top) => top <= y && y < top + rowHeight);
    const { bars } = data;
    const ms = timeAt(x);
    let [found, nearest] = [-1, timeAt(x + 3) - ms];
    for (let at = starts[row]; row >= 0 && x >= LEFT && at < starts[row + 1]; at += FIELDS) {
      const distance = Math.max(0, bars[at + 2] - ms, ms - bars[at + 2] - bars[at + 3]);
      if (distance <= nearest) [found, nearest] = [at, distance];
    }
    return found;
  }

  function idOf(at) {
    const [first, last] = data.bars.slice(at + 5, at + 7);
    return `${data.queue}/${first}${last > first ? `-${last}` : ""}`;
  }

  function point(event) {
    const at = barAt(event.offsetX, event.offsetY);
    if (at !== chosen) {
      chosen = at;
      draw();
    }
    tip.hidden = at < 0;
    canvas.style.cursor = at < 0 ? "" : "pointer";
    if (at < 0) return;
    const [row, style, start, length, , first, last, count, memory] = data.bars.slice(at, at + FIELDS);
    const [pool, rank, host] = data.rows[row];
    const began = data.start_ms + start;
    tip.replaceChildren();
    make("b", tip, "", count === last - first + 1 ? idOf(at) : `${count.toLocaleString("en")} runs within ${idOf(at)}`);
    if (data.calls[first]) make("div", tip, "", data.calls[first] + (count > 1 ? " and more" : ""));
    make("div", tip, "", `${LABELS[data.styles[style]]}, ${duration(length)}${count > 1 ? " together" : ""}${memory ? `, ${size(memory)}` : ""}`);
    make("div", tip, "quiet", `started ${day.format(began)} ${clock.format(began)}`);
    make("div", tip, "quiet", `${rank < 0 ? "" : `rank ${rank}${host ? ` (${host})` : ""} of `}${data.pools[pool]}`);
    tip.style.left = `${Math.max(0, Math.min(event.offsetX + 14, box.clientWidth - tip.offsetWidth))}px`;
    tip.style.top = `${canvas.offsetTop + event.offsetY + 16}px`;
  }

  function open(event) {
    point(event);
    if (chosen < 0) return;
    if (data.root !== null) location.href = `${data.root}/jobs/${idOf(chosen).replace(/^\.\.?\//, "~$&")}`; // See web/paths.py.
    else box.querySelector("p").textContent = `For the details, run: ${data.show} ${data.queue}/${data.bars[chosen + 5]}`;
  }

  function listen() {
    canvas.addEventListener("pointerdown", (event) => {
      if (event.button) return;
      drag = { x: event.offsetX, now: event.offsetX, isPan: event.shiftKey || event.pointerType === "touch", isMoved: false };
      canvas.setPointerCapture(event.pointerId);
    });
    canvas.addEventListener("pointermove", (event) => {
      if (!drag) return point(event);
      drag.isMoved ||= Math.abs(event.offsetX - drag.x) > 4;
      const by = timeAt(drag.now) - timeAt(event.offsetX);
      drag.now = event.offsetX;
      tip.hidden ||= drag.isMoved;
      if (drag.isPan) move(by);
      else draw();
    });
    canvas.addEventListener("pointerup", (event) => {
      const ended = drag;
      drag = null;
      if (ended && !ended.isMoved) open(event);
      else if (ended && !ended.isPan) show(...[timeAt(ended.x), timeAt(ended.now)].sort((a, b) => a - b));
    });
    canvas.addEventListener("pointercancel", () => (drag = null));
    canvas.addEventListener("pointerleave", () => {
      [tip.hidden, chosen] = [true, -1];
      draw();
    });
    canvas.addEventListener("wheel", (event) => {
      if (event.ctrlKey || event.metaKey) zoom(Math.exp(Math.max(-50, Math.min(50, event.deltaY)) / 150), timeAt(event.offsetX));
      else if (zoomed && Math.abs(event.deltaX) > Math.abs(event.deltaY)) move(timeAt(event.deltaX) - timeAt(0));
      else return;
      event.preventDefault();
    }, { passive: false });
    canvas.addEventListener("keydown", (event) => {
      const fifth = (visible()[1] - visible()[0]) / 5;
      const act = { "+": () => zoom(0.5), "-": () => zoom(2), ArrowLeft: () => move(-fifth), ArrowRight: () => move(fifth) }[event.key];
      if (!act || event.ctrlKey || event.metaKey || event.altKey) return;
      event.preventDefault();
      act();
    });
  }

  document.addEventListener("refreshed", refresh); // `console.js` has updated the page.
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => data && draw());
  refresh();
})();
