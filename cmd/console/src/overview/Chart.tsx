import { useState } from "preact/hooks";

/** The time axis grows with the history, from this span to the hour that nodes keep. */
const MIN_SPAN_SECONDS = 300;
/** Samples are 30 seconds apart. A longer gap interrupts the line. */
const MAX_GAP_SECONDS = 90;

interface Point {
  time: number;
  value: number;
}

interface Props {
  label: string;
  points: Point[];
  capacity: number;
  format: (value: number) => string;
}

export function Chart({ label, points, capacity, format }: Props) {
  const [hovered, setHovered] = useState<Point>();
  const [first, last] = [points[0], points.at(-1)];
  if (!first || !last) return null;
  const shown = hovered ?? last;
  const span = Math.max(MIN_SPAN_SECONDS, last.time - first.time);
  const peak = Math.max(...points.map(({ value }) => value));
  const ceiling = [0.1, 0.2, 0.5].find((share) => peak < 0.9 * share * capacity) ?? 1;
  const x = ({ time }: Point) => 100 - (100 * (last.time - time)) / span;
  const y = ({ value }: Point) => Math.max(0, 100 - (100 * value) / (ceiling * capacity));
  const hover = (position: number) =>
    setHovered(points.reduce((a, b) => (Math.abs(x(a) - position) < Math.abs(x(b) - position) ? a : b)));

  return (
    <div class="chart">
      <p>
        <strong>{percent(shown.value / capacity)}</strong>
        <span class="muted">
          {format(shown.value)} of {format(capacity)}
          {hovered && ` at ${clockTime(hovered.time)}`}
        </span>
      </p>
      <div class="axis y">
        {[1, 0.5, 0].map((share) => (
          <span key={share}>{percent(share * ceiling)}</span>
        ))}
      </div>
      <div
        class="plot"
        onPointerMove={(event) => hover((100 * event.offsetX) / event.currentTarget.clientWidth)}
        onPointerLeave={() => setHovered(undefined)}
      >
        <svg
          viewBox="0 0 100 100"
          preserveAspectRatio="none"
          role="img"
          aria-label={`${label} over the last hour, at most ${format(peak)}`}
        >
          <path class="grid" d="M0 0H100M0 50H100M0 100H100" />
          {splitAtGaps(points).map((run, index) => {
            const line = `M${run.map((point) => `${x(point)} ${y(point)}`).join("L")}`;
            return (
              <g key={index}>
                <path class="area" d={`${line}V100H${x(run[0] ?? first)}Z`} />
                <path class="line" d={line} />
              </g>
            );
          })}
        </svg>
        <i style={{ left: `${x(shown)}%`, top: `${y(shown)}%` }} />
      </div>
      <div class="axis x">
        {[1, 0.5, 0].map((share) => (
          <span key={share}>{clockTime(last.time - share * span)}</span>
        ))}
      </div>
    </div>
  );
}

function splitAtGaps(points: Point[]): Point[][] {
  const runs: Point[][] = [];
  points.forEach((point, index) => {
    if (point.time - (points[index - 1]?.time ?? 0) > MAX_GAP_SECONDS) runs.push([]);
    runs.at(-1)?.push(point);
  });
  return runs;
}

function percent(share: number): string {
  return `${Math.round(100 * share)}%`;
}

function clockTime(seconds: number): string {
  return new Date(1000 * seconds).toTimeString().slice(0, 5);
}
