package zfs_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/drivers/zfs"
)

func TestInfoDoesNotWaitForDiskCheck(t *testing.T) {
	m, _ := newSimMachine(t)
	f := newFixture(t, m, nil)
	checks := 0
	f.openPool(func(cfg *zfs.Config) {
		*cfg = f.s.poolConfig(func(command string, do func() error) error {
			if strings.Contains(command, "set cairn:pool") {
				checks++
				ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
				defer cancel()
				if _, err := f.p.Info(ctx); err != nil {
					return err
				}
			}
			return do()
		})
	})
	if err := f.p.CheckDisk(t.Context()); err != nil || checks != 1 {
		t.Errorf("CheckDisk: %v after %d writes; want one write", err, checks)
	}
}
