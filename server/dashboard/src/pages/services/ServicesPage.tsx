import { prefixes } from "../../state/access";
import { useLoad } from "../../state/hooks";
import { useParam } from "../../state/route";
import { Card } from "../../ui/Card";
import { ErrorNote } from "../../ui/Note";
import { Prose } from "../../ui/Prose";
import { type Operation, readServices, type Service } from "./description";
import { Request } from "./Request";
import "./services.css";

const LEVELS = ["read", "write", "admin"] as const;

export function ServicesPage() {
    const { data, error } = useLoad(readServices, []);
    if (!data) return error ? <ErrorNote error={error} /> : <p class="empty">Loading…</p>;
    const usable = data.map((service) => ({
        ...service,
        operations: service.operations.filter(isPermitted),
    }));
    return <Chooser services={usable.filter((service) => service.operations.length > 0)} />;
}

/** No schema says which field is the name, so a permission for any prefix shows the form. */
function isPermitted({ kind, permissions }: Operation): boolean {
    const has = (permission: string) => {
        const [service = "", stated] = permission.split("=");
        // A command goes in a session, and a token that can only read gets none.
        const needed = kind === "command" && stated === "read" ? "write" : stated;
        return LEVELS.some((level) => level === needed && prefixes(service, level).length > 0);
    };
    return permissions.some((all) => all.every(has));
}

function Chooser({ services }: { services: Service[] }) {
    const [serviceName, chooseService] = useParam("service", "counter");
    const [operationId, chooseOperation] = useParam("operation");
    const service = services.find(({ name }) => name === serviceName) ?? services[0];
    const idOf = ({ kind, name }: Operation) => `${kind}.${name}`;
    const chosen = service?.operations.find((each) => idOf(each) === operationId) ?? service?.operations[0];
    if (!service || !chosen) return <p class="empty">Your token may not use any service.</p>;

    const buttons = (kind: Operation["kind"], title: string) => {
        const operations = service.operations.filter((operation) => operation.kind === kind);
        if (operations.length === 0) return null;
        return (
            <div class="operations" role="group" aria-label={title}>
                <span class="muted">{title}</span>
                <div class="row">
                    {operations.map((each) => (
                        <button
                            key={each.name}
                            type="button"
                            class="mono"
                            aria-pressed={each === chosen}
                            onClick={() => chooseOperation(idOf(each))}
                        >
                            {each.name || `any ${kind}`}
                        </button>
                    ))}
                </div>
            </div>
        );
    };
    return (
        <>
            <div class="row" role="group" aria-label="Services">
                {services.map(({ name }) => (
                    <button
                        key={name}
                        type="button"
                        aria-pressed={name === service.name}
                        onClick={() => chooseService(name)}
                    >
                        {name}
                    </button>
                ))}
            </div>
            <Card title={`Service ${service.name}`}>
                {service.description && (
                    <p>
                        <Prose text={service.description} />
                    </p>
                )}
                {buttons("command", "Commands")}
                {buttons("query", "Queries")}
            </Card>
            <Request key={`${service.name}.${idOf(chosen)}`} operation={chosen} />
        </>
    );
}
