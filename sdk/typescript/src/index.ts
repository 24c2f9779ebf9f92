// The package's API. On Node, src/node/index.ts is the entry point.

export { Client } from "./client.js";
export { NotAppliedError, OutcomeUnknownError, QuorateError, RefusedError } from "./errors.js";
export { FinalError } from "./job.js";

export type { LockOptions } from "./acquire.js";
export type { BatchCommand } from "./atomic.js";
export type { KeyListOptions } from "./bulk.js";
export type { ClientOptions, Election, Health, Lock, Reply, RequestOptions } from "./client.js";
export type { AtomicOptions, CallOptions, PollOptions, ReadOptions } from "./connection.js";
export type { CampaignOptions, Leader } from "./election.js";
export type { JobRecord, WaitOptions } from "./endings.js";
export type { Entry, KeyRow } from "./entry.js";
export type { Problem } from "./errors.js";
export type { Follow, FollowOptions, KeyChanges } from "./follow.js";
export type { Params } from "./http.js";
export type { Job, JobHandler, RunningJob } from "./job.js";
export type { Fields, Int, Json } from "./json.js";
export type {
    AddOptions,
    Change,
    Counter,
    Reading,
    Register,
    Transaction,
    TransactionReply,
    WriteOptions,
} from "./keys.js";
export type { DeleteOptions, KeyWaitOptions, Kv, SetOptions, Waited } from "./kv.js";
export type { Lease, LeaseOptions } from "./lease.js";
export type { LeasePage, LeaseRecord, Leases, ListOptions, ShowOptions } from "./leases.js";
export type { Limit, Rate, TakeOptions } from "./limit.js";
export type { Mirror } from "./mirror.js";
export type { Pending, Pipeline, Writes } from "./pipeline.js";
export type {
    DeadLetter,
    Queue,
    RateOptions,
    ScheduleOptions,
    ScheduleRecord,
    SubmitOptions,
} from "./queue.js";
export type { TopicOptions, WatchEvent, WatchOptions } from "./watch.js";
export type { WorkOptions } from "./worker.js";
export type { DeleteConditions, JobOptions, KeyOptions, KeyValue, Submitted } from "./writes.js";
