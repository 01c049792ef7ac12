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

// Defects in the handling of volumes.
const (
	mixesFormats   defect = "confuses shares and volumes"
	shrinksVolumes defect = "truncates volumes"
	revertsSize    defect = "reverts the size, too"
	clonesSize     defect = "clones the size, too"
	copiesHoles    defect = "fills holes"
	growsByMark    defect = "records the size before growing"
)

// fakeVolume is a volume of the fake pool: its size, its allocated bytes and its data. It is stored
// as text.
type fakeVolume struct {
	size, allocated int64
	data            string
}

func (v fakeVolume) String() string { return fmt.Sprintf("%d %d %s", v.size, v.allocated, v.data) }

func parseVolume(text string) (v fakeVolume, err error) {
	if _, err = fmt.Sscanf(text, "%d %d", &v.size, &v.allocated); err == nil {
		v.data = strings.SplitN(text, " ", 3)[2]
	}
	return v, err
}

func initialReplicaContents(spec drivers.CreateSpec) string {
	if spec.Format == cairn.FormatBlock {
		return fakeVolume{size: spec.Size}.String()
	}
	return ""
}

// reconcileVolumeSize reconciles a volume's actual size with the size in its ownership mark, by
// raising the smaller one. It takes and returns the volume encoded as text.
func (m *fakeMark) reconcileVolumeSize(text string) string {
	v, err := parseVolume(text)
	if !m.Volume || err != nil {
		return text
	}
	m.Size = max(m.Size, v.size)
	v.size = m.Size
	return v.String()
}

// copyContents returns a copy of text. With the defect copiesHoles, the copy of a volume is fully
// allocated.
func (p *fakePool) copyContents(m fakeMark, text string) string {
	if v, err := parseVolume(text); m.Volume && err == nil && p.defect == copiesHoles {
		v.allocated = v.size
		return v.String()
	}
	return text
}

func (p *fakePool) resizeVolume(ctx context.Context, id cairn.ReplicaID, m fakeMark, size int64) error {
	if size < m.Size && p.defect != shrinksVolumes {
		return cairn.ErrNotSupported
	}
	text, _, err := p.readPath(string(id) + "/data")
	if err != nil {
		return err
	}
	v, err := parseVolume(text)
	if err != nil {
		return err
	}
	m.Size, v.size = size, size
	if p.defect == growsByMark {
		if err := p.writeOwnershipMark(ctx, id, m); err != nil {
			return err
		}
	}
	mark, err := json.Marshal(m)
	if err != nil {
		return err
	}
	return p.runCancellableStep(ctx, "COMMIT grow", func(files map[string]string) {
		files[string(id)+"/data"], files[string(id)+"/mark"] = v.String(), string(mark)
	})
}

// Clone implements drivers.Cloner.
func (p *fakePool) Clone(ctx context.Context, spec drivers.CreateSpec, source cairn.ReplicaID, snap cairn.SnapshotID) (drivers.Object, error) {
	m, err := p.readOwnershipMark(source)
	if err != nil {
		return drivers.Object{}, err
	}
	text, ok, err := p.readPath(string(source) + "/snapshots/" + string(snap))
	if err != nil || !ok {
		return drivers.Object{}, fmt.Errorf("snapshot %s: %w", snap, notFoundIfNil(err))
	}
	into := fakeMark{Size: spec.Size, Volume: spec.Format == cairn.FormatBlock}
	if m.Volume != into.Volume {
		return drivers.Object{}, cairn.ErrPrecondition
	}
	if p.defect != clonesSize {
		text = into.reconcileVolumeSize(text)
	}
	if into.Size > spec.Size {
		return drivers.Object{}, cairn.ErrDataLoss
	}
	return p.createReplica(ctx, spec, snap, text)
}

func notFoundIfNil(err error) error {
	if err == nil {
		return cairn.ErrNotFound
	}
	return err
}

// fakeVolumeData implements Volumes for the fake pool.
type fakeVolumeData struct{ *fakeBackend }

func (s fakeVolumeData) readVolume(root string) (fakeVolume, error) {
	text, err := s.fakeBackend.Fingerprint(root)
	if err != nil {
		return fakeVolume{}, err
	}
	return parseVolume(text)
}

// Fill implements Data.
func (s fakeVolumeData) Fill(root, seed string) error {
	v, err := s.readVolume(root)
	if err != nil {
		return err
	}
	if err := s.fakeBackend.Fill(root, seed); err != nil {
		return err
	}
	d, path := s.resolveRoot(root)
	v.data = strings.Repeat(seed, 100)
	v.allocated = int64(len(v.data))
	return d.updateFiles(func(files map[string]string) { files[path] = v.String() })
}

// Fingerprint implements Data.
func (s fakeVolumeData) Fingerprint(root string) (string, error) {
	v, err := s.readVolume(root)
	return v.data, err
}

// Size implements Volumes.
func (s fakeVolumeData) Size(root string) (size, allocated int64, err error) {
	v, err := s.readVolume(root)
	return v.size, v.allocated, err
}

// volumeDisk is a memDisk whose unmanaged objects are volumes.
type volumeDisk struct{ *memDisk }

// Plant implements Storage.
func (d volumeDisk) Plant(name string) (string, error) {
	root, err := d.memDisk.Plant(name)
	if err != nil {
		return "", err
	}
	return root, d.updateFiles(func(files map[string]string) { files[name+"/data"] = fakeVolume{size: gib}.String() })
}

func newFakeVolumeHarness(d defect) Harness {
	h := newFakeHarness(d)
	s := h.Data.(*fakeBackend)
	return Harness{Data: fakeVolumeData{s}, New: func(t *testing.T) (Storage, func()) {
		storage, remove := s.newDisk(t)
		return volumeDisk{storage.(*memDisk)}, remove
	}}
}

// TestFakeVolumeConformance runs the suite on the volumes of a correct fake pool. With
// CAIRN_TEST_DEFECT set, it is the subprocess of TestConformanceFindsDefectsOfVolumes and must
// fail.
func TestFakeVolumeConformance(t *testing.T) {
	Conformance(t, newFakeVolumeHarness(defect(os.Getenv("CAIRN_TEST_DEFECT"))))
}

func TestFakeVolumePassesSweep(t *testing.T) { CrashSweep(t, newFakeVolumeHarness(none)) }

func TestConformanceFindsDefectsOfVolumes(t *testing.T) {
	for d, clause := range map[defect]string{
		mixesFormats:   "formats:_a_replica_keeps_its_format",
		shrinksVolumes: "volume:_grows_by_zeros_and_never_shrinks",
		revertsSize:    "volume:_a_revert_to_a_smaller_snapshot",
		clonesSize:     "volume:_a_clone_may_be_larger",
		copiesHoles:    "volume:_allocates_only_written_data",
	} {
		t.Run(string(d), func(t *testing.T) {
			if out := runFailingSubprocess(t, "TestFakeVolumeConformance", d); !strings.Contains(out, "--- FAIL: TestFakeVolumeConformance/"+clause) {
				t.Errorf("clause %s did not fail:\n%s", clause, out)
			}
		})
	}
}

func TestSweepFindsDefectsOfVolumes(t *testing.T) {
	seed := testseed.Get(t)
	report := Sweep(t, newFakeVolumeHarness(growsByMark), seed)
	if failures := strings.Join(report.Failures, "\n"); !strings.Contains(failures, "grow: crash after") || !strings.Contains(failures, "its volume has a different size") {
		t.Errorf("the sweep did not detect the defect: %d failures\n%s", len(report.Failures), failures)
	}
}
