import type { Int } from "quorate";

const ZONE = new Intl.DateTimeFormat("en-GB", { timeZoneName: "short" });
const TIME_UNITS = Object.entries({ d: 86_400_000, h: 3_600_000, min: 60_000, s: 1_000 });

/** `1,234,567`, exact for 64 bits. */
export function count(value: Int): string {
    return value.toLocaleString("en-US");
}

/** `1 job`, `2 jobs`. */
export function plural(value: Int, noun: string, nouns = `${noun}s`): string {
    return `${count(value)} ${Number(value) === 1 ? noun : nouns}`;
}

/** `0.25 ms`, `250 ms`, `1.5 s`, `3 min`, `5 h`, `12 d`. */
export function duration(time: Int): string {
    const ms = Math.max(0, Number(time));
    if (ms < 10) return `${Number(ms.toPrecision(2))} ms`;
    if (ms < 999.5) return `${Math.round(ms)} ms`;
    if (ms < 10_000) return `${Number((ms / 1_000).toFixed(1))} s`;
    if (ms < 120_000) return `${Math.floor(ms / 1_000)} s`;
    if (ms < 7_200_000) return `${Math.floor(ms / 60_000)} min`;
    if (ms < 172_800_000) return `${Math.floor(ms / 3_600_000)} h`;
    return `${count(Math.floor(ms / 86_400_000))} d`;
}

/** `512 B`, `1.5 MiB`, `20 GiB`. */
export function bytes(size: Int): string {
    const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    const power = Math.floor(Math.log2(Math.max(Number(size), 1)) / 10);
    const value = Number(size) / 1_024 ** power;
    return `${Number(value.toFixed(value < 10 ? 1 : 0))} ${units[power]}`;
}

/** The local time as `14:03:59`, with the date unless it is today. */
export function clock(epochMs: Int): string {
    const date = new Date(Number(epochMs));
    const time = date.toLocaleTimeString("en-GB");
    return date.toDateString() === new Date().toDateString()
        ? time
        : `${date.toLocaleDateString("sv")} ${time}`;
}

/** Like `clock`, with the browser's time zone: `14:03:59 CET`. */
export function zonedClock(epochMs: Int): string {
    const zone = ZONE.formatToParts(Number(epochMs)).find((part) => part.type === "timeZoneName");
    return `${clock(epochMs)} ${zone?.value}`;
}

/** `90 min`. Unlike `duration`, this does not round. */
export function exactDuration(time: Int): string {
    const ms = Number(time);
    const [unit, size] = TIME_UNITS.find(([, size]) => ms % size === 0) ?? ["ms", 1];
    return `${count(ms / size)} ${unit}`;
}

/** `S1`, `S1 and S2`, `S1, S2 and S3`. */
export function list(items: string[]): string {
    return new Intl.ListFormat("en-GB").format(items);
}

const INVISIBLE = /[\p{Cc}\p{Default_Ignorable_Code_Point}\p{Zl}\p{Zp}]/u;
const ARABIC_LETTER = String.raw`[\p{Script_Extensions=Arabic}&&[\p{L}\p{M}]]`;
/** The places where an invisible character is part of the spelling. */
const SPELLING = [
    // An emoji, with its joiners, tags and variation selector.
    String.raw`\p{Emoji_Presentation}[\ufe0e\ufe0f](?!\u200d)|\p{RGI_Emoji}|\p{Extended_Pictographic}[\ufe0e\ufe0f]`,
    // One joiner or non-joiner within a Persian word, or after the virama of an Indic script.
    String.raw`(?<=${ARABIC_LETTER})[\u200c\u200d](?=${ARABIC_LETTER})`,
    String.raw`(?<=[\u094d\u09cd\u0a4d\u0acd\u0b4d\u0bcd\u0c4d\u0ccd\u0d4d\u0dca])[\u200c\u200d]`,
];
const SPELLING_OR_INVISIBLE = new RegExp(`(${SPELLING.join("|")})|${INVISIBLE.source}`, "gv");

/** Replaces each character that is invisible or reorders its neighbours, unless it is part of the spelling. */
export function escapeInvisible(text: string, escape: (character: string) => string): string {
    if (!INVISIBLE.test(text)) return text;
    return text.replace(SPELLING_OR_INVISIBLE, (found, spelling?: string) => spelling ?? escape(found));
}

/** Quotes a word for a POSIX shell. Invisible characters need `$'…'`, which bash and zsh know. */
export function shellQuote(word: string): string {
    if (/^[\w@%+:,./-][\w@%+=:,./-]*$/.test(word)) return word;
    if (escapeInvisible(word, () => "") === word) return `'${word.replaceAll("'", "'\\''")}'`;
    const hex = (text: string) =>
        [...new TextEncoder().encode(text)]
            .map((byte) => `\\x${byte.toString(16).padStart(2, "0")}`)
            .join("");
    return `$'${escapeInvisible(word.replace(/[\\']/g, "\\$&"), hex)}'`;
}
