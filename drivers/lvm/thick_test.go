package lvm_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/lvm"
)

// thickStorage implements drivertest.Storage for a volume group without a thin pool.
type thickStorage struct{ storage }

func (s thickStorage) Open(ctx context.Context, step drivertest.Step) (drivers.Pool, error) {
	p, err := lvm.OpenThick(ctx, s.poolConfig(step))
	if err != nil {
		return nil, err
	}
	return p, nil
}

func (s thickStorage) Close(p drivers.Pool) error { return p.(*lvm.Thick).Close() }

func (s thickStorage) Plant(name string) (string, error) {
	if _, err := s.runLVM("lvcreate", "-y", "-W", "y", "-L", fmt.Sprintf("%db", gib), "-n", name, s.group); err != nil {
		return "", err
	}
	all, err := s.listVolumes()
	at := slices.IndexFunc(all, func(v lvRow) bool { return v.Name == name })
	if err != nil || at < 0 {
		return "", fmt.Errorf("%s is not there: %w", name, err)
	}
	return all[at].Path, nil
}

// Survey is like storage.Survey, but volumes that are retained for their snapshots are not debris.
func (s thickStorage) Survey(objects []drivers.Object) (map[string]string, []string, error) {
	foreign, debris, err := s.storage.Survey(objects)
	if err != nil {
		return nil, nil, err
	}
	all, err := s.listVolumes()
	return foreign, slices.DeleteFunc(debris, func(name string) bool {
		return slices.ContainsFunc(all, func(v lvRow) bool { return v.Origin == name })
	}), err
}

// newThickHarness returns a harness that gives every test its own volume group, on disks that
// contain old data.
func newThickHarness() drivertest.Harness {
	var machines sync.Map // keyed by the machine's directory
	return drivertest.Harness{
		Patience: 5 * time.Minute, // Under the race detector, copying whole volumes takes a minute.
		New: func(t *testing.T) (drivertest.Storage, func()) {
			m, dir, remove := newSimMachine(t, 0)
			machines.Store(dir, m)
			return thickStorage{storage{m}}, func() { machines.Delete(dir); remove() }
		},
		Data: volumeData{thick: true, machineFor: func(root string) (m machine) {
			machines.Range(func(dir, on any) bool {
				if strings.HasPrefix(root, dir.(string)+"/") {
					m = on.(machine)
				}
				return m.Runner == nil
			})
			return m
		}},
	}
}

func TestThickConformance(t *testing.T) {
	t.Parallel()
	drivertest.Conformance(t, newThickHarness())
}
