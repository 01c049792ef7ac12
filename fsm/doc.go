// Package fsm implements the replicated state machine of a cluster as a pure function: (state,
// command, log index) -> (state, result, changes). It is the authority on every rule: names,
// quotas, capacity, locks and legal states.
//
// It does not depend on Raft, drivers, actors, gRPC, the clock or the disk. A command carries all
// nondeterministic input: identifiers, the time and the placement. DESIGN.md explains the design.
package fsm
