package volume

import (
	"errors"
	"io/fs"
	"os"
)

// LossFlag implements mirror.LossFlag as the path of an empty file outside the pool. It is not
// synced, because a reboot makes the replica suspect anyway.
type LossFlag string

// Set implements mirror.LossFlag.
func (f LossFlag) Set() error { return os.WriteFile(string(f), nil, 0o600) }

// IsSet implements mirror.LossFlag.
func (f LossFlag) IsSet() (bool, error) {
	_, err := os.Stat(string(f))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

// Clear implements mirror.LossFlag.
func (f LossFlag) Clear() error { return os.Remove(string(f)) }
