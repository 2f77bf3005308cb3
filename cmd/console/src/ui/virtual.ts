import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";

/** Rendered beyond both edges, so that scrolling shows no gap and the keyboard focus has a next item to go to. */
const OVERSCAN_PX = 400;

/**
 * Selects the items that are in view. Put `ref` on the scrolling element and `style` on the items' parent.
 * Each item must be exactly as high as `heightOf` says.
 */
export function useVirtual<T>(items: T[], heightOf: (item: T) => number) {
  const ref = useRef<HTMLDivElement>(null);
  const [view, setView] = useState({ top: 0, height: innerHeight });
  useLayoutEffect(() => {
    const element = ref.current;
    if (!element) return;
    const measure = () => setView({ top: element.scrollTop, height: element.clientHeight });
    const observer = new ResizeObserver(measure);
    observer.observe(element);
    element.addEventListener("scroll", measure);
    return () => {
      observer.disconnect();
      element.removeEventListener("scroll", measure);
    };
  }, []);

  const bottoms = useMemo(() => {
    let sum = 0;
    return items.map((item) => (sum += heightOf(item)));
  }, [items, heightOf]);
  const height = bottoms.at(-1) ?? 0;
  // After a filter has shortened the list, the scroll event comes a frame late.
  const top = Math.max(0, Math.min(view.top, height - view.height));
  const start = countBelow(bottoms, top - OVERSCAN_PX);
  const end = countBelow(bottoms, top + view.height + OVERSCAN_PX) + 1;
  const style = { height: `${height}px`, paddingTop: `${bottoms[start - 1] ?? 0}px` };
  return { ref, start, visible: items.slice(start, end), style };
}

function countBelow(sorted: number[], limit: number): number {
  let [low, high] = [0, sorted.length];
  while (low < high) {
    const middle = (low + high) >> 1;
    if ((sorted[middle] ?? 0) < limit) low = middle + 1;
    else high = middle;
  }
  return low;
}
