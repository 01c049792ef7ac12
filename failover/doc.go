// Package failover chooses the standby to promote when the node of a share's active replica is
// down. It proposes only failovers; package actors/leader runs the leader's other jobs.
//
// The package reads the replicated state and queries nodes for the sync state of their standbys. It
// does not implement leases, transport or storage. A node is down only if the replicated state
// records it as down, and every decision is a command that the state machine validates again.
// DESIGN.md explains why a failover is a single command and not a saga.
package failover
