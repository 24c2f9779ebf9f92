import "uplot/dist/uPlot.min.css";

import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import uPlot from "uplot";

import { clock } from "../../format";
import { useWidth } from "./useWidth";

/** The room for the labels of the y axis. The timeline leaves the same. */
export const GUTTER = 56;
const HEIGHT = 104;
const TIME_AXIS_HEIGHT = 24;

interface Props {
    title: string;
    /** The first series is solid, and the second one dashed. */
    series: { label: string; values: (number | null)[] }[];
    /** In milliseconds since 1970, like `span` and `marks`. */
    times: number[];
    span: [number, number];
    /** The times of vertical lines. */
    marks: number[];
    format: (value: number) => string;
    hasTimeAxis?: boolean;
}

/** A plot over time. Its caption has the values at the cursor, or else the last ones. */
export function Plot(props: Props) {
    const { title, series, times, format, hasTimeAxis } = props;
    const [ref, width] = useWidth();
    const [cursor, setCursor] = useState<number | null>();
    const plot = useRef<uPlot>();
    const latest = useRef(props);
    latest.current = props;

    useLayoutEffect(() => {
        if (!ref.current || width === 0) return;
        const height = HEIGHT + (hasTimeAxis ? TIME_AXIS_HEIGHT : 0);
        const created = new uPlot(
            { width, height, ...options(ref.current, latest, setCursor) },
            [[]],
            ref.current,
        );
        const scheme = matchMedia("(prefers-color-scheme: dark)");
        scheme.onchange = () => created.redraw();
        plot.current = created;
        return () => {
            scheme.onchange = null;
            created.destroy();
        };
    }, [width]);
    useEffect(
        () => plot.current?.setData([times, ...series.map(({ values }) => values)]),
        [width, times, props.span[1]],
    );

    return (
        <figure class="plot">
            <figcaption>
                <b>{title}</b>
                {cursor != null && <span class="muted">{clock(times[cursor] ?? 0)}</span>}
                {series.map(({ label, values }) => {
                    const value =
                        cursor == null ? values.findLast((value) => value !== null) : values[cursor];
                    return (
                        <span key={label} class="key">
                            {label} <b>{value == null ? "–" : format(value)}</b>
                        </span>
                    );
                })}
            </figcaption>
            <div ref={ref} aria-hidden="true" />
        </figure>
    );
}

function options(
    element: HTMLElement,
    props: { current: Props },
    onCursor: (index?: number | null) => void,
): Omit<uPlot.Options, "width" | "height"> {
    // A canvas knows no CSS variables, so the style sheet passes the colours in these properties.
    const style = getComputedStyle(element);
    const [text, grid, line] = [() => style.color, () => style.borderTopColor, () => style.accentColor];
    const axis = { stroke: text, font: `11px ${style.fontFamily}`, ticks: { show: false } };
    const drawMarks = (plot: uPlot) => {
        const { ctx, bbox } = plot;
        ctx.save();
        ctx.fillStyle = text();
        ctx.globalAlpha = 0.5;
        for (const time of props.current.marks) {
            ctx.fillRect(Math.round(plot.valToPos(time, "x", true)), bbox.top, uPlot.pxRatio, bbox.height);
        }
        ctx.restore();
    };
    const fill = () => line().replace("rgb(", "rgba(").replace(")", ", 0.12)");
    const points = { size: 4, width: 0, filter: lonePoints, show: false };
    return {
        ms: 1,
        padding: [8, 0, props.current.hasTimeAxis ? 0 : 8, 0],
        legend: { show: false },
        cursor: { y: false, drag: { x: false }, sync: { key: "activity" }, points: { size: 6 } },
        scales: {
            x: { range: () => props.current.span },
            y: { range: (_, __, max) => uPlot.rangeNum(0, max || 1, 0.1, true) },
        },
        axes: [
            {
                ...axis,
                show: !!props.current.hasTimeAxis,
                size: TIME_AXIS_HEIGHT,
                space: 90,
                grid: { show: false },
                values: (plot, times) =>
                    times.map((time) =>
                        plot.valToPos(time, "x") > plot.width - GUTTER - 26 ? "" : clock(time),
                    ),
            },
            {
                ...axis,
                size: GUTTER,
                space: 28,
                grid: { stroke: grid, width: 1 },
                values: (_, values) => values.map(props.current.format),
            },
        ],
        series: [
            {},
            ...props.current.series.map((_, index) =>
                index === 0
                    ? { stroke: line, fill, width: 1.5, points: { ...points, fill: line } }
                    : { stroke: text, dash: [4, 3], points: { ...points, fill: text } },
            ),
        ],
        hooks: { drawAxes: [drawMarks], setCursor: [(plot) => onCursor(plot.cursor.idx)] },
    };
}

/** A value without neighbours has no line, so it gets a dot. */
function lonePoints(plot: uPlot, series: number): number[] {
    const values = Array.from(plot.data[series] ?? []);
    return values.flatMap((value, index) =>
        value != null && values[index - 1] == null && values[index + 1] == null ? index : [],
    );
}
