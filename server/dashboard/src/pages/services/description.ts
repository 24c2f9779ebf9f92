// Reads the services, with their commands, queries and fields, from the OpenAPI document.

import type { Json } from "quorate";

import { get } from "../../client";

/** The control for a field. What no other control can hold is entered as JSON. */
export type Control = "text" | "integer" | "number" | "boolean" | "choice" | "json";

export interface Field {
    name: string;
    description?: string;
    control: Control;
    choices: string[];
    isRequired: boolean;
    isNullable: boolean;
    default?: Json;
}

export interface Operation {
    service: string;
    kind: "command" | "query";
    /** Empty if the document does not name the service's operations. The user then types one. */
    name: string;
    description?: string;
    /** The token needs all permissions of one of these lists, such as `counter=write`, for any name. */
    permissions: string[][];
    /** `undefined` if the document does not describe them. */
    fields?: Field[];
}

export interface Service {
    name: string;
    description?: string;
    operations: Operation[];
}

interface Schema {
    $ref?: string;
    type?: string | string[];
    description?: string;
    default?: Json;
    const?: Json;
    enum?: Json[];
    anyOf?: Schema[];
    oneOf?: Schema[];
    properties?: Record<string, Schema>;
    required?: string[];
    additionalProperties?: boolean | Schema;
}

interface Route {
    "x-service"?: string;
    "x-permission"?: string;
    summary?: string;
    description?: string;
    parameters?: {
        name?: string;
        in?: string;
        required?: boolean;
        explode?: boolean;
        description?: string;
        schema?: Schema;
    }[];
    requestBody?: { content: Record<string, { schema?: Schema }> };
}

interface Document {
    tags?: { description?: string; "x-service"?: string }[];
    paths: Record<string, { get?: Route; post?: Route }>;
    components?: { schemas?: Schemas };
}

type Schemas = Record<string, Schema>;

/** References can form a cycle. */
const MAX_DEPTH = 8;
const CONTROLS: Record<string, Control> = {
    string: "text",
    integer: "integer",
    number: "number",
    boolean: "boolean",
};

export async function readServices(signal: AbortSignal): Promise<Service[]> {
    const { tags = [], paths, components } = await get<Document>("/v1/openapi.json", { signal });
    const schemas = components?.schemas ?? {};
    const all = Object.entries(paths).flatMap(([path, { post, get }]) => [
        ...operation(path, "command", post, schemas),
        ...operation(path, "query", get, schemas),
    ]);
    const services = tags.flatMap(({ "x-service": name, description }) => {
        if (name === undefined) return [];
        const described = all.filter(({ service }) => service === name);
        return [{ name, description, operations: described.length > 0 ? described : unnamed(name) }];
    });
    return services.sort((a, b) => a.name.localeCompare(b.name));
}

function unnamed(service: string): Operation[] {
    return [
        { service, kind: "command", name: "", permissions: [[`${service}=write`]] },
        { service, kind: "query", name: "", permissions: [[`${service}=read`]] },
    ];
}

function operation(
    path: string,
    kind: Operation["kind"],
    route: Route | undefined,
    schemas: Schemas,
): Operation[] {
    const service = route?.["x-service"];
    if (!route || service === undefined) return [];
    const name = decodeURIComponent(path.slice(path.lastIndexOf("/") + 1));
    const permissions = route["x-permission"]?.split(" or ").map((all) => all.split(" and ")) ?? [];
    const fields = kind === "command" ? bodyFields(route, schemas) : parameterFields(route, schemas);
    return [{ service, kind, name, description: route.description ?? route.summary, permissions, fields }];
}

function bodyFields({ requestBody }: Route, schemas: Schemas): Field[] | undefined {
    const {
        properties,
        required = [],
        additionalProperties,
    } = requestBody?.content["application/json"]?.schema ?? {};
    if (!properties) return additionalProperties === false ? [] : undefined;
    return Object.entries(properties).map(([name, schema]) =>
        field(name, schema, required.includes(name), schemas),
    );
}

/** The parameters that all queries share are references, and have no name here. */
function parameterFields({ parameters = [] }: Route, schemas: Schemas): Field[] | undefined {
    // A free-form object stands for parameters that are not known.
    if (parameters.some(({ explode, schema }) => explode && schema?.type === "object")) return undefined;
    return parameters.flatMap(({ name, in: place, required = false, description, schema }) =>
        name !== undefined && place === "query"
            ? [field(name, { description, ...schema }, required, schemas)]
            : [],
    );
}

function field(name: string, schema: Schema, isRequired: boolean, schemas: Schemas): Field {
    const all = alternatives(schema, schemas, 0);
    const forms = all.filter((form) => form.type !== "null");
    const constants = forms.flatMap((form) => form.enum ?? [form.const]).filter((value) => value !== null);
    const choices = constants.filter((value) => typeof value === "string");
    const isChoice = choices.length > 0 && choices.length === constants.length;
    const only = forms.length === 1 ? forms[0]?.type : undefined;
    return {
        name,
        description: schema.description,
        control: isChoice ? "choice" : (CONTROLS[String(only)] ?? "json"),
        choices,
        isRequired,
        isNullable: forms.length < all.length,
        default: schema.default,
    };
}

/** The forms that a value can take. Each has at most one type. */
function alternatives(schema: Schema, schemas: Schemas, depth: number): Schema[] {
    if (depth > MAX_DEPTH) return [{}];
    const parts = schema.$ref
        ? [schemas[schema.$ref.split("/").at(-1) ?? ""] ?? {}]
        : (schema.anyOf ?? schema.oneOf);
    if (parts) return parts.flatMap((part) => alternatives(part, schemas, depth + 1));
    return Array.isArray(schema.type) ? schema.type.map((type) => ({ ...schema, type })) : [schema];
}
