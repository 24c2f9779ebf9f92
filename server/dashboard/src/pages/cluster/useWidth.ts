import { useLayoutEffect, useRef, useState } from "preact/hooks";

/** A `ref`, and the width of its element in pixels. */
export function useWidth() {
    const ref = useRef<HTMLDivElement>(null);
    const [width, setWidth] = useState(0);
    useLayoutEffect(() => {
        const update = () => setWidth(ref.current?.clientWidth ?? 0);
        const observer = new ResizeObserver(update);
        if (ref.current) observer.observe(ref.current);
        update();
        return () => observer.disconnect();
    }, []);
    return [ref, width] as const;
}
