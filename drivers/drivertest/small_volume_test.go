package drivertest

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
)

// The mistakes of those who keep volumes.
const (
	mixesFormats   defect = "takes a share for a volume"
	shrinksVolumes defect = "cuts off the end of a volume"
	revertsSize    defect = "reverts the size, too"
	clonesSize     defect = "clones the size, too"
	copiesHoles    defect = "fills holes"
	growsByMark    defect = "says that it has grown before it has"
)

// volume is the text of a disk of the small pool: its size, what it takes of the pool, and its data.
type volume struct {
	size, kept int64
	data       string
}

func (v volume) String() string { return fmt.Sprintf("%d %d %s", v.size, v.kept, v.data) }

func parseVolume(text string) (v volume, err error) {
	if _, err = fmt.Sscanf(text, "%d %d", &v.size, &v.kept); err == nil {
		v.data = strings.SplitN(text, " ", 3)[2]
	}
	return v, err
}

func emptyOf(spec drivers.CreateSpec) string {
	if spec.Format == cairn.FormatBlock {
		return volume{size: spec.Size}.String()
	}
	return ""
}

// fit makes the text of a volume at least as large as its replica, and the other way round.
func (m *smallMark) fit(text string) string {
	v, err := parseVolume(text)
	if !m.Volume || err != nil {
		return text
	}
	m.Size = max(m.Size, v.size)
	v.size = m.Size
	return v.String()
}

// copied is a text in its new place.
func (p *smallPool) copied(m smallMark, text string) string {
	if v, err := parseVolume(text); m.Volume && err == nil && p.defect == copiesHoles {
		v.kept = v.size
		return v.String()
	}
	return text
}

func (p *smallPool) resizeVolume(ctx context.Context, id cairn.ReplicaID, m smallMark, size int64) error {
	if size < m.Size && p.defect != shrinksVolumes {
		return cairn.ErrNotSupported
	}
	text, _, err := p.read(string(id) + "/data")
	if err != nil {
		return err
	}
	v, err := parseVolume(text)
	if err != nil {
		return err
	}
	m.Size, v.size = size, size
	if p.defect == growsByMark {
		if err := p.write(ctx, id, m); err != nil {
			return err
		}
	}
	mark, err := json.Marshal(m)
	if err != nil {
		return err
	}
	return p.do(ctx, "COMMIT grow", func(files map[string]string) {
		files[string(id)+"/data"], files[string(id)+"/mark"] = v.String(), string(mark)
	})
}

// Clone implements drivers.Cloner.
func (p *smallPool) Clone(ctx context.Context, spec drivers.CreateSpec, source cairn.ReplicaID, snap cairn.SnapshotID) (drivers.Object, error) {
	m, err := p.mark(source)
	if err != nil {
		return drivers.Object{}, err
	}
	text, ok, err := p.read(string(source) + "/snapshots/" + string(snap))
	if err != nil || !ok {
		return drivers.Object{}, fmt.Errorf("snapshot %s: %w", snap, orNotFound(err))
	}
	into := smallMark{Size: spec.Size, Volume: spec.Format == cairn.FormatBlock}
	if m.Volume != into.Volume {
		return drivers.Object{}, cairn.ErrPrecondition
	}
	if p.defect != clonesSize {
		text = into.fit(text)
	}
	if into.Size > spec.Size {
		return drivers.Object{}, cairn.ErrDataLoss
	}
	return p.make(ctx, spec, snap, text)
}

func orNotFound(err error) error {
	if err == nil {
		return cairn.ErrNotFound
	}
	return err
}

// smallVolumes is the Data of the small pool's volumes.
type smallVolumes struct{ *small }

func (s smallVolumes) volume(root string) (volume, error) {
	text, err := s.small.Fingerprint(root)
	if err != nil {
		return volume{}, err
	}
	return parseVolume(text)
}

// Fill implements Data.
func (s smallVolumes) Fill(root, seed string) error {
	v, err := s.volume(root)
	if err != nil {
		return err
	}
	if err := s.small.Fill(root, seed); err != nil {
		return err
	}
	d, path := s.find(root)
	v.data = strings.Repeat(seed, 100)
	v.kept = int64(len(v.data))
	return d.change(func(files map[string]string) { files[path] = v.String() })
}

// Fingerprint implements Data.
func (s smallVolumes) Fingerprint(root string) (string, error) {
	v, err := s.volume(root)
	return v.data, err
}

// Size implements Volumes.
func (s smallVolumes) Size(root string) (size, kept int64, err error) {
	v, err := s.volume(root)
	return v.size, v.kept, err
}

// volumeDisk is a disk on which others have volumes, too.
type volumeDisk struct{ *disk }

// Plant implements Storage.
func (d volumeDisk) Plant(name string) (string, error) {
	root, err := d.disk.Plant(name)
	if err != nil {
		return "", err
	}
	return root, d.change(func(files map[string]string) { files[name+"/data"] = volume{size: gib}.String() })
}

func smallVolumeHarness(d defect) Harness {
	h := smallHarness(d)
	s := h.Data.(*small)
	return Harness{Data: smallVolumes{s}, New: func(t *testing.T) (Storage, func()) {
		storage, remove := s.newDisk(t)
		return volumeDisk{storage.(*disk)}, remove
	}}
}

// TestSmallVolumeConformance is to TestConformanceFindsDefectsOfVolumes what TestSmallConformance is to TestConformanceFindsDefects.
func TestSmallVolumeConformance(t *testing.T) {
	Conformance(t, smallVolumeHarness(defect(os.Getenv("CAIRN_TEST_DEFECT"))))
}

func TestSmallVolumeSweep(t *testing.T) { CrashSweep(t, smallVolumeHarness(none)) }

func TestConformanceFindsDefectsOfVolumes(t *testing.T) {
	for d, clause := range map[defect]string{
		mixesFormats:   "formats:_a_replica_keeps_the_one",
		shrinksVolumes: "volume:_grows_by_zeros_and_never_shrinks",
		revertsSize:    "volume:_is_as_large_as_it_was_after_a_revert",
		clonesSize:     "volume:_a_clone_may_be_larger",
		copiesHoles:    "volume:_costs_what_was_written",
	} {
		t.Run(string(d), func(t *testing.T) {
			if out := failingChild(t, "TestSmallVolumeConformance", d); !strings.Contains(out, "--- FAIL: TestSmallVolumeConformance/"+clause) {
				t.Errorf("clause %s did not fail:\n%s", clause, out)
			}
		})
	}
}

func TestSweepFindsDefectsOfVolumes(t *testing.T) {
	seed := testseed.Get(t)
	report := Sweep(t, smallVolumeHarness(growsByMark), seed)
	if failures := strings.Join(report.Failures, "\n"); !strings.Contains(failures, "grow: crash after") || !strings.Contains(failures, "its volume is another one") {
		t.Errorf("the sweep did not find it: %d failures\n%s", len(report.Failures), failures)
	}
}
