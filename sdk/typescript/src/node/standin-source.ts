/**
 * The code of the stand-ins' thread with all its imports, so that it also runs if a program bundles this
 * package. `scripts/build.mjs` fills it in. The thread's own copy of the client has none.
 */
export const SOURCE: string | undefined = undefined;
