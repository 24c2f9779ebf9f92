import { count, plural } from "../../format";
import { Badge } from "../../ui/Badge";
import { UserText } from "../../ui/UserText";
import type { Value } from "./keys";

export function KeyValue({ value = "" }: { value?: Value }) {
    if (value === "") return <Badge>empty</Badge>;
    if (typeof value === "string") return <UserText text={value} />;
    if (typeof value !== "object") return <>{count(value)}</>;
    const bytes = Math.floor((value.base64.replaceAll("=", "").length * 3) / 4);
    return (
        <>
            <Badge>{plural(bytes, "byte")}, in Base64</Badge> <UserText text={value.base64} />
        </>
    );
}
