// Charts of recent CPU and memory usage.
import { useState } from "preact/hooks";
import { bytes, cores, duration } from "./figures";
import { Card } from "./parts";
import { MAX_GAP, type Sample, type Usage } from "./usage";

/** The shortest time that a chart spans, in milliseconds. */
const MIN_SPAN = 60_000;
/** `floor` is the smallest top of the axis, so that an idle pod's noise does not fill the chart. */
const RESOURCES = {
  cpu: { title: "CPU", format: cores, floor: 0.01, colour: "text-primary" },
  memory: { title: "Memory", format: bytes, floor: 1024, colour: "text-accent" },
};

/** Splits the samples where the page has not measured: a line there would show values that nobody has seen. */
function segments(samples: Sample[]): Sample[][] {
  const found: Sample[][] = [];
  samples.forEach((sample, at) => {
    if (at === 0 || sample.time - samples[at - 1].time > MAX_GAP) found.push([]);
    found[found.length - 1].push(sample);
  });
  return found;
}

function Chart({ resource, samples }: { resource: keyof typeof RESOURCES; samples: Sample[] }) {
  const { title, format, floor, colour } = RESOURCES[resource];
  const [pointer, setPointer] = useState<number>();
  const last = samples[samples.length - 1];
  const span = Math.max(MIN_SPAN, last.time - samples[0].time);
  const peak = Math.max(...samples.map((sample) => sample[resource]));
  const top = Math.max(floor, 1.25 * peak);
  // Both axes run from 0 to 100.
  const x = (sample: Sample) => 100 - (100 * (last.time - sample.time)) / span;
  const y = (sample: Sample) => 100 - (100 * sample[resource]) / top;
  const distance = (sample: Sample) => Math.abs(x(sample) - (pointer ?? 100));
  const selected = samples.reduce((best, sample) => (distance(sample) < distance(best) ? sample : best));
  const point = (event: PointerEvent) => {
    const { left, width } = (event.currentTarget as Element).getBoundingClientRect();
    setPointer((100 * (event.clientX - left)) / width);
  };
  return (
    <div class="min-w-0 text-sm">
      <div class="flex gap-2">
        {title} <b>{format(selected[resource])}</b>
        <span class="grow text-right opacity-70">{selected === last ? `peak ${format(peak)}` : new Date(selected.time).toLocaleTimeString()}</span>
      </div>
      <svg
        role="img"
        aria-label={`${title} usage`}
        viewBox="0 0 100 100"
        preserveAspectRatio="none"
        class={`bg-base-200 mt-1 h-20 w-full overflow-visible rounded ${colour}`}
        onPointerMove={point}
        onPointerLeave={() => setPointer(undefined)}
      >
        {segments(samples).map((segment) => {
          const line = segment.map((sample) => `${x(sample)},${y(sample)}`).join(" ");
          return (
            <g key={segment[0].time}>
              <polygon points={`${x(segment[0])},100 ${line} ${x(segment[segment.length - 1])},100`} class="fill-current opacity-15" />
              <polyline points={line} class="fill-none stroke-current stroke-2" vector-effect="non-scaling-stroke" />
            </g>
          );
        })}
        <path d={`M${x(selected)},${y(selected)}h0`} class="stroke-current stroke-6" stroke-linecap="round" vector-effect="non-scaling-stroke" />
      </svg>
      <div class="flex justify-between text-xs opacity-70">
        <span>{duration(span / 1000)} ago</span>
        <span>now</span>
      </div>
    </div>
  );
}

/** A card with both charts; nothing without a current sample. */
export function UsageCharts({ usage }: { usage?: Usage }) {
  if (!usage?.latest.size || !usage.history.length) return null;
  return (
    <Card title="Usage">
      <div class="grid gap-4 sm:grid-cols-2">
        <Chart resource="cpu" samples={usage.history} />
        <Chart resource="memory" samples={usage.history} />
      </div>
    </Card>
  );
}
