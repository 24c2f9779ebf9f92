/** What a colour means. Each tone also has its own icon, so colour is never the only sign. */
export type Tone = "ok" | "warn" | "bad" | "info" | "neutral";

const CIRCLE = "M8 1.5a6.5 6.5 0 1 0 0 13 6.5 6.5 0 0 0 0-13z";
const PATHS = {
    ok: `${CIRCLE}M5.2 8.2l2 2 3.6-4`,
    warn: "M8 1.8l6.7 12H1.3zM8 6.5v3M8 11.7v.1",
    bad: "M5.3 1.5h5.4l3.8 3.8v5.4l-3.8 3.8H5.3l-3.8-3.8V5.3zM5.8 5.8l4.4 4.4M10.2 5.8l-4.4 4.4",
    info: `${CIRCLE}M8 7.5V11M8 5v.1`,
    neutral: "M8 4.5a3.5 3.5 0 1 0 0 7 3.5 3.5 0 0 0 0-7z",
    clock: `${CIRCLE}M8 4.5V8l2.3 1.5`,
    crown: "M2 4.5l3.2 3L8 3l2.8 4.5 3.2-3-1.3 8H3.3z",
};

export function Icon({ name }: { name: keyof typeof PATHS }) {
    return (
        <svg class="icon" viewBox="0 0 16 16" aria-hidden="true">
            <path d={PATHS[name]} />
        </svg>
    );
}
