// film.mjs - records the pictures of a live page, and makes them one SVG that moves by itself.
//
// It needs no scripts, so it also moves in a README. Equal frames that follow each other are stored
// once.

const kFramesPerSecond = 10;

// Layers that change independently: an expression for the markup of each, and where it stands.
const kLayers = [
  ["cluster", "document.querySelector('.cluster svg').outerHTML", "6 44"],
  ["logs", "document.querySelector('.logs svg').outerHTML", "430 60"],
  ["story", "document.querySelector('.headline').textContent", "20 30"],
];

// A film needs no names for screen readers, and nothing that can be clicked.
const trimmed = markup =>
  markup
    .replace(/<title>.*?<\/title>/g, "")
    .replace(/<circle class="(target|halo)".*?<\/circle>/g, "")
    .replace(/ (data-pick|role|tabindex|aria-label)="[^"]*"/g, "")
    .replace(/<svg viewBox="0 0 (\S+) (\S+)">/, '<svg viewBox="0 0 $1 $2" width="$1" height="$2">')
    .replace(/^[^<]*$/, "<text>$&</text>");

export class Film {
  constructor(browser) {
    this.browser = browser;
    this.layers = kLayers.map(([name, markup, place]) => ({ name, markup, place, shots: [] }));
    this.frames = 0;
  }

  // Records the page for so many seconds. A busy machine gets fewer pictures, not a quicker film.
  async record(seconds) {
    const began = Date.now() - (1000 * this.frames) / kFramesPerSecond;
    const end = this.frames + seconds * kFramesPerSecond;
    while (this.frames < end) {
      const pictures = await this.browser.evaluate(`[${this.layers.map(({ markup }) => markup)}]`);
      pictures.forEach((picture, i) => this.add(this.layers[i].shots, trimmed(picture)));
      const next = Math.floor(((Date.now() - began) * kFramesPerSecond) / 1000) + 1;
      await new Promise(resolve =>
        setTimeout(resolve, began + (1000 * next) / kFramesPerSecond - Date.now()),
      );
      this.frames = Math.min(next, end);
    }
  }

  // A shot lasts until the next one begins.
  add(shots, markup) {
    if (shots.at(-1)?.markup !== markup) shots.push({ markup, start: this.frames });
  }

  lengthOf(shots, i) {
    return (shots[i + 1]?.start ?? this.frames) - shots[i].start;
  }

  drawLayer({ name, place, shots }) {
    const drawn = shots.map(({ markup, start }, i) => {
      const delay = `animation-delay:${start / kFramesPerSecond}s`;
      const visible = start === 0 ? "" : ' visibility="hidden"';
      return `<g class="shot f${this.lengthOf(shots, i)}"${visible} style="${delay}">${markup}</g>`;
    });
    return (
      `<g class="${name}" transform="translate(${place})"><g ` +
      `class="picture">${drawn.join("\n")}</g></g>`
    );
  }

  // All shots have to begin to move together. So the rules for that come last, when all are there.
  drawMotion() {
    const lengths = new Set(
      this.layers.flatMap(({ shots }) => shots.map((_, i) => this.lengthOf(shots, i))),
    );
    const steps = [...lengths].map(frames => {
      const end = ((100 * frames) / this.frames).toFixed(3);
      const hide = frames < this.frames ? `${end}%,100%{visibility:hidden}` : "";
      return (
        "@keyframes " +
        `f${frames}{0%{visibility:visible}${hide}}.f${frames}{animation-name:f${frames}}`
      );
    });
    const seconds = this.frames / kFramesPerSecond;
    return `.shot{animation:${seconds}s step-end infinite}${steps.join("")}`;
  }

  // `style` is the style of the page.
  svg(style) {
    const logs = this.layers.find(({ name }) => name === "logs").shots[0].markup;
    const width = 436 + Number(/width="(\d+)"/.exec(logs)[1]);
    const size = `width="${width}" height="390"`;
    return `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 ${width} 390" ${size}>
<style>${style.replace(/<|&/g, "")}
svg { font: 11px system-ui, "Segoe UI", Roboto, "Helvetica Neue", sans-serif; }
.paper { fill: var(--card); }
.story text { font-size: 17px; font-weight: 600; }
</style>
<rect class="paper" ${size} rx="10"/>
${this.layers.map(layer => this.drawLayer(layer)).join("\n")}
<style>@media (prefers-reduced-motion: no-preference) { ${this.drawMotion()} }</style>
</svg>
`;
  }
}
