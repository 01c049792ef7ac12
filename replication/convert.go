package replication

import (
	"crypto/sha256"
	"hash"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

func pullRequestFromPB(m *peerv1.PullRequest) replica.PullRequest {
	return replica.PullRequest{
		Share: cairn.ShareID(m.GetShare()), Standby: cairn.ReplicaID(m.GetStandby()), Epoch: m.GetEpoch(),
		Have: stringsToIDs[cairn.SnapshotID](m.GetHave()), Resume: m.GetResume(), Resuming: cairn.SnapshotID(m.GetResuming()),
		Version: int(m.GetStreamVersion()),
	}
}

func pullRequestToPB(r replica.PullRequest) *peerv1.PullRequest {
	return &peerv1.PullRequest{
		Share: string(r.Share), Standby: string(r.Standby), Epoch: r.Epoch,
		Have: idsToStrings(r.Have), Resume: r.Resume, Resuming: string(r.Resuming),
		StreamVersion: uint32(r.Version),
	}
}

func offerFromPB(m *peerv1.PullOffer) replica.Offer {
	return replica.Offer{
		Snapshot: cairn.SnapshotID(m.GetSnapshot()), Base: cairn.SnapshotID(m.GetBase()), Resume: m.GetResume(), Size: m.GetSize(),
		Newest: cairn.SnapshotID(m.GetNewest()), Age: durationFromMillis(m.GetAgeMs()), Behind: m.GetBehind(),
		Keep: stringsToIDs[cairn.SnapshotID](m.GetKeep()), Last: m.GetLast(), Cut: durationFromMillis(m.GetCutMs()),
		Required: m.GetRequiredProperties(),
	}
}

func offerToPB(o replica.Offer) *peerv1.PullResponse {
	return &peerv1.PullResponse{Part: &peerv1.PullResponse_Offer{Offer: &peerv1.PullOffer{
		Snapshot: string(o.Snapshot), Base: string(o.Base), Resume: o.Resume, Size: o.Size,
		Newest: string(o.Newest), AgeMs: o.Age.Milliseconds(), Behind: o.Behind, Keep: idsToStrings(o.Keep), Last: o.Last, CutMs: o.Cut.Milliseconds(),
		RequiredProperties: o.Required,
	}}}
}

// newChecksum returns the hash that both sides compute over a stream. TLS prevents tampering, so
// XXH64 is enough to detect accidental corruption, at a tenth of the cost of SHA-256. Older nodes
// support only SHA-256.
func newChecksum(xxh64 bool) hash.Hash {
	if xxh64 {
		return xxhash.New()
	}
	return sha256.New()
}

func newTrailerMessage(xxh64 bool, sum []byte, size int64) *peerv1.PullResponse {
	end := &peerv1.PullEnd{Size: size}
	if xxh64 {
		end.Xxh64 = sum
	} else {
		end.Sha256 = sum
	}
	return &peerv1.PullResponse{Part: &peerv1.PullResponse_End{End: end}}
}

// syncStateToPB converts a sync state. It sends times as ages, because the nodes' clocks differ.
func syncStateToPB(s replica.SyncState, now time.Time) *peerv1.SyncState {
	age := int64(-1)
	if !s.AsOf.IsZero() {
		age = max(now.Sub(s.AsOf).Milliseconds(), 0)
	}
	return &peerv1.SyncState{
		Replica: string(s.Replica), Newest: string(s.Newest), AsOfAgeMs: age, Behind: s.Behind,
		Received: s.Received, Total: s.Total, Error: toValidUTF8(s.Error), LeftOut: toValidUTF8(s.LeftOut), PauseMs: s.Pause.Milliseconds(),
		Obstacle: s.Obstacle, NewestEra: s.NewestEra,
	}
}

func syncStateFromPB(m *peerv1.SyncState, now time.Time) replica.SyncState {
	state := replica.SyncState{
		Replica: cairn.ReplicaID(m.GetReplica()), Newest: cairn.SnapshotID(m.GetNewest()), Behind: m.GetBehind(),
		Received: m.GetReceived(), Total: m.GetTotal(), Error: m.GetError(), LeftOut: m.GetLeftOut(), Pause: durationFromMillis(m.GetPauseMs()),
		Obstacle: m.GetObstacle(), NewestEra: m.GetNewestEra(),
	}
	if age := m.GetAsOfAgeMs(); age >= 0 {
		state.AsOf = now.Add(-durationFromMillis(age))
	}
	return state
}

// toValidUTF8 replaces invalid bytes in s. Errors may contain arbitrary file names, but protobuf
// strings must be UTF-8.
func toValidUTF8(s string) string { return strings.ToValidUTF8(s, "?") }

func durationFromMillis(n int64) time.Duration { return time.Duration(n) * time.Millisecond }

func stringsToIDs[T ~string](texts []string) []T {
	var ids []T
	for _, text := range texts {
		ids = append(ids, T(text))
	}
	return ids
}

func idsToStrings[T ~string](ids []T) []string {
	var texts []string
	for _, id := range ids {
		texts = append(texts, string(id))
	}
	return texts
}
