import { compare } from "../model/format";

export const MAX_LINES = 20_000;

export interface LogLine {
  /** RFC 3339 with nine decimals, so that it sorts as text. */
  time: string;
  pod: string;
  container: string;
  text: string;
}

// eslint-disable-next-line no-control-regex -- these are the characters to remove
const TERMINAL_CODES = /\x1b\[[0-?]*[ -/]*[@-~]|[\x00-\x08\x0b-\x1f\x7f]/g;

/** Parses a line of a log that was requested with timestamps. */
export function parseLine(line: string): { time?: string; text: string } {
  const [, seconds, fraction = "", text = line] = /^(\d{4}-[\d-]+T[\d:]+)(?:\.(\d+))?Z ?(.*)$/s.exec(line) ?? [];
  return { time: seconds && `${seconds}.${fraction.padEnd(9, "0")}Z`, text: text.replace(TERMINAL_CODES, "") };
}

/** Merges by time, and drops the oldest lines beyond the limit. */
export function appendLines(lines: LogLine[], added: LogLine[]): LogLine[] {
  return lines
    .concat(added)
    .sort((a, b) => compare(a.time, b.time))
    .slice(-MAX_LINES);
}
