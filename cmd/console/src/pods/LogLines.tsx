import { useLayoutEffect, useMemo, useRef } from "preact/hooks";
import { narrowScreen } from "../state/display";
import { useStore } from "../state/store";
import { useVirtual } from "../ui/virtual";
import type { LogLine } from "./lines";

const LINE_HEIGHT = 20;
/** None is red, which would suggest an error. */
const POD_HUES = [205, 140, 275, 45, 175, 310, 85, 235];
const lineHeight = () => LINE_HEIGHT;

interface Props {
  lines: LogLine[];
  timestamps: boolean;
  follow: boolean;
  onScrollUp: () => void;
}

export function LogLines({ lines, timestamps, follow, onScrollUp }: Props) {
  const { ref, start, visible, style } = useVirtual(lines, lineHeight);
  const narrow = useStore(narrowScreen);
  const pods = useMemo(() => [...new Set(lines.map(({ pod }) => pod))].sort(), [lines]);
  const severalContainers = useMemo(() => lines.some(({ container }) => container !== lines[0]?.container), [lines]);
  const followedTo = useRef(0);
  useLayoutEffect(() => {
    if (!follow || !ref.current) return;
    ref.current.scrollTop = ref.current.scrollHeight;
    followedTo.current = ref.current.scrollTop;
  }, [lines, follow, ref]);
  const onScroll = ({ scrollTop, scrollHeight, clientHeight }: HTMLElement) => {
    if (follow && scrollTop < Math.min(followedTo.current, scrollHeight - clientHeight) - LINE_HEIGHT) onScrollUp();
  };

  return (
    <div
      class="screen virtual"
      ref={ref}
      role="log"
      aria-label="Logs"
      aria-live="off"
      tabIndex={0}
      onScroll={(event) => onScroll(event.currentTarget)}
    >
      <div style={style}>
        {visible.map(({ time, pod, container, text }, index) => (
          <div key={start + index} class="log-line" style={{ height: LINE_HEIGHT }}>
            {timestamps && <time>{time.replace(/\d{6}Z/, "Z")} </time>}
            <span style={{ color: `hsl(${POD_HUES[pods.indexOf(pod) % POD_HUES.length] ?? 0} 70% 74%)` }}>
              {narrow ? pod.split("-").at(-1) : pod}
              {severalContainers && `/${container}`}
            </span>{" "}
            {text}
          </div>
        ))}
      </div>
    </div>
  );
}
