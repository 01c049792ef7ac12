// Package cluster implements one node of a cluster: Raft, gossip, certificates, leases and the
// leader's background work.
//
// It replicates the commands of package fsm and reads only the state that membership, leases and
// tokens need. It knows nothing about shares, drivers, actors or the client API. The caller serves
// its own gRPC services on APIListener.
//
// Node combines the subpackages identity (certificates), mux (one port shared by ALPN), consensus
// (Raft with its guards), lease (the time-limited right to write) and gossip (address hints).
// DESIGN.md explains the design.
package cluster
