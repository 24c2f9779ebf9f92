/** A description from the API. Backticks mark code; everything else stays text. */
export function Prose({ text = "" }: { text?: string }) {
    return (
        <>
            {text.split("`").map((part, index) => (index % 2 === 0 ? part : <code key={index}>{part}</code>))}
        </>
    );
}
