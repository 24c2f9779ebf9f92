// Short names for the types of the API.

import type { components } from "quorate/schema";

type Schemas = components["schemas"];

export type Activity = Schemas["Activity"];
export type ActivitySample = Schemas["ActivitySample"];
export type ClusterEvent = Schemas["ClusterEvent"];
export type ClusterEvents = Schemas["ClusterEvents"];
export type ClusterStatus = Schemas["ClusterStatus"];
export type DevProcess = Schemas["DevProcess"];
export type Finding = Schemas["Finding"];
export type Findings = Schemas["Findings"];
export type ManagerStatus = Schemas["ManagerStatus"];
export type MemberStatus = Schemas["MemberStatus"];
export type Overview = Schemas["Overview"];
export type ServerProcess = Schemas["ServerProcess"];
export type Viewed = Schemas["Viewed"];
export type Whoami = Schemas["Whoami"];
