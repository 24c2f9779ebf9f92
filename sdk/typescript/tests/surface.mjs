// Writes a program that uses all of an entry point: each export, and each member, option and result that
// the exports lead to. It compiles against a later package only if that has kept them.

import ts from "typescript";

const HELPERS = `
type Keys<T> = T extends unknown ? keyof T : never;
type Field<T, K extends Keys<T>> = T extends unknown ? (K extends keyof T ? T[K] : never) : never;
type Item<T> = unknown extends T ? unknown : T extends PromiseLike<infer I> | AsyncIterable<infer I> | readonly (infer I)[] ? I : never;
type Arguments<T> = T extends ((...args: infer A) => unknown) | (new (...args: infer A) => unknown) ? A : never;
type Result<T> = T extends (...args: never) => infer R ? R : never;
type Fits<Given extends Wanted, Wanted> = Given;
`;
const CONTAINER = /^(Promise|(Readonly)?Array|Async(Generator|Iterable|IterableIterator))$/;
const { StringLike, NumberLike, BigIntLike, BooleanLike, Null, Undefined } = ts.TypeFlags;
const PRIMITIVE = StringLike | NumberLike | BigIntLike | BooleanLike | Null | Undefined;
/** A program receives a value, or passes it. For a type that is only exported, that is unknown. */
const OPPOSITE = { received: "passed", passed: "received", unknown: "unknown" };

/** `file` is the source of the entry point, and `specifier` the name under which programs import it. */
export function surfaceProgram(file, specifier) {
    const options = {
        strict: true,
        module: ts.ModuleKind.NodeNext,
        target: ts.ScriptTarget.ESNext,
        types: [],
    };
    const program = ts.createProgram([file], options);
    const checker = program.getTypeChecker();
    const lines = [`import * as entry from "${specifier}";`, HELPERS];
    const seen = { received: new Set(), passed: new Set(), unknown: new Set() };

    const isPublic = (declaration) =>
        declaration !== undefined &&
        !program.isSourceFileDefaultLibrary(declaration.getSourceFile()) &&
        !(ts.getCombinedModifierFlags(declaration) & ts.ModifierFlags.NonPublicAccessibilityModifier) &&
        !ts.getJSDocTags(declaration).some((tag) => tag.tagName.text === "internal");
    const print = (type) => checker.typeToString(type, undefined, ts.TypeFormatFlags.NoTruncation);

    /** The comment lets the compiler's error show what is missing. */
    function declare(expression, path) {
        const name = `T${lines.length}`;
        lines.push(`type ${name} = ${expression}; // ${path}`);
        return name;
    }

    /** `types` are the alternatives that `expression` had in the release. */
    function use(types, expression, path, direction) {
        const name = declare(expression, path);
        const variants = types.flatMap((type) => (type.isUnion() ? type.types : [type]));
        const primitives = variants.filter((type) => type.flags & PRIMITIVE);
        if (direction === "passed" && primitives.length > 0)
            declare(`Fits<${primitives.map(print).join(" | ")}, ${name}>`, path);
        // A later release may return more values of an enumeration.
        if (direction === "received" && primitives.length === variants.length) {
            const wide = primitives.map((type) => print(checker.getBaseTypeOfLiteralType(type)));
            declare(`Fits<${name}, ${wide.join(" | ")}>`, path);
        }

        const objects = variants.filter((type) => type.flags & ts.TypeFlags.StructuredType);
        if (objects.every((type) => seen[direction].has(type))) return;
        objects.forEach((type) => seen[direction].add(type));
        const containers = objects.filter((type) => CONTAINER.test(type.symbol?.name));
        const items = containers.map((type) => checker.getTypeArguments(type)[0]);
        if (items.length > 0) use(items, `Item<${name}>`, `${path}[]`, direction);
        useMembers(objects, name, path, direction);
        objects.forEach((type) => useSignature(type, name, path, direction));
    }

    function useMembers(objects, name, path, direction) {
        const members = objects
            .flatMap((type) => type.getProperties())
            .filter((member) => member.name === "prototype" || isPublic(member.declarations?.[0]))
            .filter((member) => !member.name.startsWith("#"));
        for (const key of new Set(members.map((member) => member.name))) {
            const types = members.filter((member) => member.name === key).map(checker.getTypeOfSymbol);
            const symbol = /^__@(\w+)@/.exec(key)?.[1];
            if (symbol && !(symbol in Symbol)) continue;
            const index = symbol ? `typeof Symbol.${symbol}` : JSON.stringify(key);
            use(types, `Field<${name}, ${index}>`, `${path}.${symbol ?? key}`, direction);
        }
    }

    /** Of several overloads, TypeScript's `infer` sees only the last one. */
    function useSignature(type, name, path, direction) {
        const last = (signatures) => signatures.findLast((it) => isPublic(it.declaration));
        const call = last(type.getCallSignatures());
        const signature = call ?? last(type.getConstructSignatures());
        if (!signature) return;
        const parameters = signature.parameters.filter((it) => !it.valueDeclaration.dotDotDotToken);
        const required = parameters.filter((it) => !checker.isOptionalParameter(it.valueDeclaration));
        if (direction === "received")
            declare(`Fits<${required.length}, Arguments<${name}>["length"]>`, `the arguments of ${path}`);
        parameters.forEach((parameter, index) => {
            const types = [checker.getTypeOfSymbol(parameter)];
            use(types, `Arguments<${name}>[${index}]`, `${path}(${parameter.name})`, OPPOSITE[direction]);
        });
        if (call) use([call.getReturnType()], `Result<${name}>`, `${path}()`, direction);
    }

    for (const exported of checker.getExportsOfModule(
        checker.getSymbolAtLocation(program.getSourceFile(file)),
    )) {
        const { name } = exported;
        const symbol = exported.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(exported) : exported;
        const isValue =
            symbol.flags & ts.SymbolFlags.Value &&
            !exported.declarations.some(ts.isTypeOnlyExportDeclaration);
        if (isValue) {
            lines.push(`if (entry.${name} === undefined) throw new Error("${specifier} lacks ${name}");`);
            use([checker.getTypeOfSymbol(symbol)], `typeof entry.${name}`, name, "received");
        } else {
            const parameters = symbol.declarations[0].typeParameters?.map(() => "any");
            const expression = `entry.${name}${parameters ? `<${parameters}>` : ""}`;
            use([checker.getDeclaredTypeOfSymbol(symbol)], expression, name, "unknown");
        }
    }
    return lines.join("\n");
}
