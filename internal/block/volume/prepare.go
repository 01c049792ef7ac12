package volume

import "github.com/cairn-storage/cairn/drivers"

// batchHook is a drivers.WriteHook that prepares many ranges with one wait for the disk.
type batchHook interface {
	PrepareRanges([]drivers.Range) error
}

// PrepareRanges implements mirror.Store.
func (s *Store) PrepareRanges(ranges []drivers.Range) error {
	hook, ok := s.Hook.(batchHook)
	if !ok {
		return nil
	}
	defer s.limitThreads()()
	if err := s.File.CheckLength(); err != nil { // The snapshot would get zeros for the lost blocks.
		return err
	}
	return s.cfg.Retry.run(func() error { return hook.PrepareRanges(ranges) })
}
