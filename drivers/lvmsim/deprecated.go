package lvmsim

// Deprecated: Use [LVM.InvalidateSnapshot].
func (l *LVM) Lose(name string) error { return l.InvalidateSnapshot(name) }
