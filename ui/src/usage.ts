// The CPU and memory usage of pods and nodes. The metrics API has neither a watch nor a history, so the page polls it
// for the objects in view, and keeps the recent samples.
import { type Json, get, path, query } from "./api";
import { amount } from "./figures";
import { usePoll } from "./hooks";
import { isKind, nodes, objectKey, pods } from "./kinds";
import type { Source } from "./reflector";

/** The milliseconds for which samples are kept. */
export const HISTORY = 15 * 60_000;
const INTERVAL = 10_000;
/** Samples that are further apart have a time between them that was not measured. */
export const MAX_GAP = 4 * INTERVAL;

export type Sample = { time: number; cpu: number; memory: number };
export type Usage = {
  /** The latest sample of each object, by `objectKey`. */
  latest: Map<string, Sample>;
  /** The recent sums over all selected objects, oldest first. */
  history: Sample[];
};

/** By the URL of the metrics: of one object, or of a list for its sums. */
const histories = new Map<string, Sample[]>();

function record(url: string, sample: Sample) {
  histories.set(url, [...(histories.get(url) ?? []), sample]);
}

function expire(now: number) {
  for (const [url, samples] of histories) {
    const recent = samples.filter(({ time }) => time > now - HISTORY);
    if (recent.length) histories.set(url, recent);
    else histories.delete(url);
  }
}

function metricsUrl({ kind, namespace, name, labelSelector }: Source): string {
  // Only the page of one node or pod causes requests to a site or over a metered link.
  const parameters = query({ labelSelector, sampanLocalOnly: name ? undefined : true });
  return path({ ...kind, group: "metrics.k8s.io", version: "v1beta1" }, namespace, name) + parameters;
}

function sum(time: number, parts: Json[]): Sample {
  const total = (resource: string) => parts.reduce((total, part) => total + amount(part?.[resource]), 0);
  return { time, cpu: total("cpu"), memory: total("memory") };
}

async function measure(source: Source, signal: AbortSignal): Promise<Usage> {
  const url = metricsUrl(source);
  const response = await get(url, signal);
  const now = Date.now();
  const latest = new Map<string, Sample>();
  for (const item of source.name ? [response] : (response.items ?? [])) {
    const sample = sum(now, item.containers?.map((container: Json) => container.usage) ?? [item.usage]);
    latest.set(objectKey(item), sample);
    record(metricsUrl({ kind: source.kind, namespace: item.metadata.namespace ?? "", name: item.metadata.name }), sample);
  }
  if (!source.name && latest.size) record(url, sum(now, [...latest.values()]));
  expire(now);
  return { latest, history: histories.get(url) ?? [] };
}

/** The usage of the pods or nodes of a source; nothing for other kinds, or while it cannot be read. */
export function useUsage(source: Source): Usage | undefined {
  const key = isKind(source.kind, pods, nodes) ? metricsUrl(source) : "";
  return usePoll({ key, load: (signal) => measure(source, signal), interval: () => INTERVAL }).value;
}
