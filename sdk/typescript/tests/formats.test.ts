import { expect, test } from "vitest";
import { parseJson, toJson } from "../src/json.js";
import { EventParser } from "../src/sse.js";

test("JSON keeps large integers exact, and leaves strings and fractions alone", () => {
    const text =
        '[9007199254740991,9007199254740993,-9223372036854775808,"\\"18446744073709551615",0.12345678901234568]';
    const value = [2 ** 53 - 1, 2n ** 53n + 1n, -(2n ** 63n), '"18446744073709551615', 0.12345678901234568];
    expect(parseJson(text)).toEqual(value);
    expect(toJson(value)).toBe(text);
    expect(toJson(2 ** 60)).toBe("1152921504606846976");
    expect(() => parseJson("{12345678901234567890:1}")).toThrow(SyntaxError);
});

test("events are the same wherever a chunk ends", () => {
    const bytes = new TextEncoder().encode("id: 1.0\r\nevent:  ü\ndata: [\ndata: ]\n\n: note\nid: 2\n\n");
    for (let at = 0; at <= bytes.length; at++) {
        const parser = new EventParser();
        const events = [...parser.push(bytes.subarray(0, at)), ...parser.push(bytes.subarray(at))];
        expect(events).toEqual([{ id: "1.0", event: " ü", data: "[\n]" }, { id: "2" }]);
    }
});

test("the program's own JSON for bigints does not change a command", ({ onTestFinished }) => {
    Object.assign(BigInt.prototype, { toJSON: () => "text" });
    onTestFinished(() => void Reflect.deleteProperty(BigInt.prototype, "toJSON"));
    expect(toJson({ amount: 5n })).toBe('{"amount":5}');
});
