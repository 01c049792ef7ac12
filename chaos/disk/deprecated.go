package disk

// Deprecated: Use [Disk.DropUnsynced].
func (d *Disk) Lose(torn bool) (files int, err error) { return d.DropUnsynced(torn) }
