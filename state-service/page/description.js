// What the page knows about the scenario's rule and reports, from GET /v1/scenario.

import { ask } from "./show.js";

/**
 * @typedef {{path: string, per_second: number}} TimeField
 * @typedef {{report: Record<string, any>, object_path: ?string, agent_path: ?string, time: ?TimeField}} Example
 * @typedef {{logicalType?: string, scale?: number}} FieldType
 * @typedef {object} Description
 * @property {?number} agentsForAlarm
 * @property {boolean} countsVotes does the number of votes for each verdict decide?
 * @property {?Example} example
 * @property {string[]} links the names of the fields that are links
 * @property {Map<string, FieldType>} fields the fields of a report at any depth, by name, in the order of the schema
 * @property {Set<string>} typeNames the names of records and enums, which tag the branches of unions
 */

/** The fields and the named types of an Avro schema. @param {any} schema */
function readSchema(schema) {
  const found = { fields: /** @type {Description["fields"]} */ (new Map()), typeNames: /** @type {Set<string>} */ (new Set()) };
  /** @param {any} type */
  const visit = (type) => {
    if (!type || typeof type !== "object") return;
    if (Array.isArray(type)) return type.forEach(visit);
    if (type.name) found.typeNames.add(type.name.split(".").at(-1));
    for (const field of type.fields ?? []) {
      found.fields.set(field.name, [field.type].flat().find((branch) => branch.logicalType) ?? {});
      visit(field.type);
    }
    [type.type, type.items, type.values].forEach(visit);
  };
  visit(schema);
  return found;
}

/**
 * Converts the response of GET /v1/scenario.
 * @param {{agents_for_alarm?: number, counts_votes?: boolean, link_fields?: string[], report_schema?: object, example?: ?Example}} body @returns {Description}
 */
export const descriptionOf = (body) => ({
  agentsForAlarm: body.agents_for_alarm ?? null,
  countsVotes: body.counts_votes ?? false,
  links: body.link_fields ?? [],
  example: body.example ?? null,
  ...readSchema(body.report_schema),
});

/** The description of this page's scenario. Until it is read, it claims nothing. */
export const described = descriptionOf({});

export const readDescription = async () => Object.assign(described, descriptionOf((await ask("v1/scenario")).body));
