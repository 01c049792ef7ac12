// Package guard works around faults of hashicorp/raft 1.7.3 by wrapping the stores and the
// transport that Raft uses. Each guard has a test that reproduces the fault without it.
//
//   - Disk: a leader with a hung disk keeps sending heartbeats, so no new leader is elected (raft
//     #503, #614).
//   - Ledger: VerifyLeader counts responses to heartbeats sent before the call, so a partitioned or
//     paused leader can serve a stale read.
//   - Transport's inbox: heartbeats are handled concurrently with the main loop and change its
//     term. An old leader then writes, or a candidate counts votes, in another leader's term, and
//     the states diverge permanently (raft #695).
//   - Transport's commit index: a follower commits its own entries beyond the request's, which may
//     conflict with the leader's.
//   - VoteStore: a vote is persisted in two writes, and a crash between them lets the voter vote
//     twice (raft #661).
//   - Suffix: a follower that truncates its log and fails to write the replacement stops
//     replicating (noted in Raft's appendEntries).
//   - ErrLogRefuses: a follower's write failure looks like a log mismatch, so the leader sends ever
//     older entries and finally a snapshot older than the follower's state.
//   - Contiguous: an installed snapshot leaves a gap before its index and no entry at it. Both
//     stall replication.
//   - Rewind: a voter whose disk was rolled back has forgotten votes and entries, and can help
//     elect a node that lacks them.
//   - Transfer: an interrupted leadership transfer can leave a leader that rejects every write
//     (raft #696).
//   - Installs: a follower whose log conflicts with an installed snapshot retains the conflict and
//     receives the snapshot again and again (raft #697).
//
// The package depends only on Raft's interfaces. It detects faults and rejects operations; repair
// is up to the caller.
package guard
