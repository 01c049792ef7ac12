// Package consensus runs one Raft instance over one state machine. It provides durable stores, a
// guarded transport, proposals, linearizable reads, and an in-place restart that repairs the faults
// that package guard detects.
//
// It treats commands as opaque bytes. The caller defines their meaning, manages membership and
// supplies the stream layer, so this package never sees a certificate.
package consensus
