package lvm_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/lvm"
	"github.com/cairn-storage/cairn/drivers/tool"
)

const poolID cairn.PoolID = "node-1/tank"

const gib = 1 << 30

// machine runs LVM commands on a volume group that has a thin pool named "pool".
type machine struct {
	lvm.Runner
	group, disk string
	patience    time.Duration // value for drivertest.Harness.Patience
	every       int           // value for drivertest.Harness.Every
	disks       drivertest.Disk
}

func (m machine) runLVM(name string, args ...string) (string, error) {
	result, err := m.Run(context.Background(), tool.Cmd{Name: name, Args: append([]string{"--devices", m.disk}, args...)})
	return string(result.Stdout), err
}

// lvRow is a logical volume as lvs reports it.
type lvRow struct {
	Name string `json:"lv_name"`
	Tags string `json:"lv_tags"`
	Path string `json:"lv_path"`
	// Origin names the volume that this one is a snapshot of.
	Origin string `json:"origin"`
}

func (m machine) listVolumes() ([]lvRow, error) {
	out, err := m.runLVM("lvs", "--config", "log/report_command_log=0", "--reportformat", "json", "--units", "b", "--nosuffix", "-o", "lv_name,lv_tags,lv_path,origin", m.group)
	if err != nil {
		return nil, err
	}
	var parsed struct {
		Report []struct {
			Rows []lvRow `json:"lv"`
		} `json:"report"`
	}
	if err := json.Unmarshal([]byte(out), &parsed); err != nil {
		return nil, err
	}
	return slices.DeleteFunc(parsed.Report[0].Rows, func(v lvRow) bool { return v.Name == "pool" }), nil
}

// resetPool removes every volume and the pool's ownership tag.
func (m machine) resetPool() error {
	all, err := m.listVolumes()
	if err != nil {
		return err
	}
	if len(all) > 0 {
		args := []string{"-f"}
		for _, v := range all {
			args = append(args, m.group+"/"+v.Name)
		}
		if _, err := m.runLVM("lvremove", args...); err != nil {
			return err
		}
	}
	_, err = m.runLVM("lvchange", "--deltag", "cairn.pool="+string(poolID), m.group+"/pool")
	return err
}

// volumeData implements drivertest.Data. It activates snapshots while it reads them.
type volumeData struct {
	drivertest.Disk
	machineFor func(root string) machine
	// thick means that snapshots are active whenever their origin is.
	thick bool
}

// Fingerprint activates the volume and hashes its contents. It leaves a snapshot active, because
// the harness calls the Size method next.
func (d volumeData) Fingerprint(root string) (string, error) {
	if err := d.ensureActive(root); err != nil {
		return "", err
	}
	return d.Disk.Fingerprint(root)
}

func (d volumeData) Size(root string) (size, kept int64, err error) {
	if err := d.ensureActive(root); err != nil {
		return 0, 0, err
	}
	size, kept, err = d.Disk.Size(root)
	if m, at := d.resolveDevice(root); !d.thick && strings.Contains(strings.TrimSuffix(at, "+"), "+") {
		_, closeErr := m.runLVM("lvchange", "-a", "n", at)
		err = errors.Join(err, closeErr)
	}
	return size, kept, err
}

// resolveDevice returns the machine and the "group/name" path of a device.
func (d volumeData) resolveDevice(root string) (machine, string) {
	m := d.machineFor(root)
	return m, m.group + root[strings.LastIndex(root, "/"):]
}

func (d volumeData) ensureActive(root string) error {
	_, err := os.Stat(root)
	if errors.Is(err, fs.ErrNotExist) {
		m, at := d.resolveDevice(root)
		_, err = m.runLVM("lvchange", "-a", "y", "-K", "-y", at)
	}
	return err
}

// storage implements drivertest.Storage for a machine's thin pool.
type storage struct{ machine }

func (s storage) Open(ctx context.Context, step drivertest.Step) (drivers.Pool, error) {
	p, err := lvm.Open(ctx, s.poolConfig(step))
	if err != nil {
		return nil, err // Avoid returning a nil *lvm.Pool in a non-nil interface.
	}
	return p, nil
}

func (s storage) poolConfig(step drivertest.Step) lvm.Config {
	return lvm.Config{
		Group: s.group, ThinPool: "pool", Disks: []string{s.disk}, PoolID: poolID, Runner: s.Runner, Step: step, Logger: slog.New(slog.DiscardHandler),
	}
}

func (s storage) Close(p drivers.Pool) error { return p.(*lvm.Pool).Close() }

func (s storage) Plant(name string) (string, error) {
	if _, err := s.runLVM("lvcreate", "-y", "-W", "n", "-V", fmt.Sprintf("%db", gib), "--thinpool", "pool", "-n", name, s.group); err != nil {
		return "", err
	}
	all, err := s.listVolumes()
	at := slices.IndexFunc(all, func(v lvRow) bool { return v.Name == name })
	if err != nil || at < 0 {
		return "", fmt.Errorf("%s is not there: %w", name, err)
	}
	return all[at].Path, nil
}

// PlantSnapshot implements drivertest.SnapshotPlanter.
func (s storage) PlantSnapshot(id cairn.ReplicaID, name string) error {
	_, err := s.runLVM("lvcreate", "-y", "-s", "-k", "n", "-p", "rw", "-n", name, s.group+"/"+string(id))
	return err
}

// Break renames the volume group, to simulate the loss of its disks.
func (s storage) Break() (func() error, error) {
	_, err := s.runLVM("vgrename", s.group, s.group+"away")
	return func() error {
		_, err := s.runLVM("vgrename", s.group+"away", s.group)
		return err
	}, err
}

// Survey reports untagged volumes as unmanaged, and tagged volumes that belong to none of the
// objects as debris.
func (s storage) Survey(objects []drivers.Object) (map[string]string, []string, error) {
	known := make(map[string]bool)
	for _, object := range objects {
		known[string(object.ID)] = true
		for _, snap := range object.Snapshots {
			known[string(object.ID)+"+"+string(snap.ID)] = true
		}
	}
	all, err := s.listVolumes()
	foreign, debris := make(map[string]string), []string(nil)
	for _, v := range all {
		switch ours := strings.Contains(v.Tags, "cairn."); {
		case ours && known[v.Name]:
		case ours:
			debris = append(debris, v.Name)
		case known[v.Origin]:
			foreign[v.Origin+"@"+v.Name] = v.Path
		default:
			foreign[v.Name] = v.Path
		}
	}
	return foreign, debris, err
}

// newHarness returns a harness whose tests take turns using the machine's thin pool.
func (m machine) newHarness() drivertest.Harness {
	return drivertest.Harness{
		New: func(t *testing.T) (drivertest.Storage, func()) {
			return storage{m}, func() {
				if err := m.resetPool(); err != nil {
					t.Error(err)
				}
			}
		},
		Data: volumeData{Disk: m.disks, machineFor: func(string) machine { return m }}, Patience: m.patience, Every: m.every,
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
