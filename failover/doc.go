// Package failover decides which standby takes over when the node of a share's active replica is
// down. It proposes only failovers; package actors/leader has the leader's other jobs.
//
// It knows the replicated state and asks nodes how far their standbys are. It knows nothing of leases, of transport and of
// disks: a node is down if the state says so, and everything that it decides is a command, which the state machine checks
// again. DESIGN.md says why it is not a saga.
package failover
