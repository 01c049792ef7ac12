package model

// Deprecated: Use [Ack.HasEpoch].
func (a Ack) Signed() bool { return a.HasEpoch() }
