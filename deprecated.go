package cairn

import "time"

// Deprecated: Use [RecycleRetention].
func BinTime(specs map[string]string) (time.Duration, error) { return RecycleRetention(specs) }

// Deprecated: Use [Divergence].
type Keep = Divergence

// Deprecated: Use [RestoreSuffix].
const Restoring = RestoreSuffix

// Deprecated: Use [Pool.Available].
func (p *Pool) Room(provisioned int64) int64 { return p.Available(provisioned) }

// Deprecated: Use [Share.IsVolume].
func (s *Share) Volume() bool { return s.IsVolume() }

// Deprecated: Use [ShareType.NeedsNetworkFence].
func (t *ShareType) NeedsGate(p Protocol) bool { return t.NeedsNetworkFence(p) }
