// Turns what people type, and the ids of objects, into the filters of the API. This module is pure.

/** A search reads all ids, so it waits this long for the next letter. */
export const TYPING_MS = 200;

/** `?~` begins a hidden query, and brackets with a colon hold an IPv6 address. @param {string} text */
export const hasWildcard = (text) => /\*|\?(?!~)|\{.*\}|\[[^:\]]+\]/.test(text);

/** Is this a pattern, such as `*.acme.example` or `192.0.2.0/24`, and not a part of a name? @param {string} text */
export const isPattern = (text) => hasWildcard(text) || /^(\d+(\.\d+){3}|[\da-f]*:[\da-f]*:[\da-f:]*)\/\d+$/i.test(text);

/**
 * The query parameters that find this text, among the objects with a field such as `team:shop`.
 * @param {string} text @param {?string} [field] @returns {Record<string, string>}
 */
export const searchFilter = (text, field) => ({ ...(text && { [isPattern(text) ? "match" : "search"]: text }), ...(field && { field }) });

/** The host in an object id, without scheme, port and path; null if it has none. @param {string} id */
export const hostOf = (id) => /^(?:[a-z]+:\/\/)?([\w.-]+|\[[\da-f:]+\])(?::\d+)?(?:[/?]|$)/i.exec(id)?.[1] ?? null;
