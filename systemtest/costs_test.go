package systemtest

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"

	"github.com/cairn-storage/cairn/internal/testkit/costs"
)

// costSuite is a list of operations, with the fixture that they run on.
type costSuite struct {
	fixture    costs.Fixtures
	fileSystem string
	size       int64 // tenfold nominal size
	run        func(*agedFixture)
}

// TestCosts runs each operation on an aged fixture, and again with each dimension multiplied by ten.
// Its cost may grow only as package costs declares.
func TestCosts(t *testing.T) {
	dir := os.Getenv("CAIRN_COSTS") // Each fixture has its own process, which stores its counts here.
	if dir == "" {
		t.Skip("takes many minutes: run make costs")
	}
	skipUnlessVolumeSharesRun(t)
	for _, suite := range []costSuite{
		{costs.Ext4, "ext4", 4 << 40, (*agedFixture).measureVolume},
		{costs.XFS, "xfs", 4 << 40, (*agedFixture).measureVolume},
		{costs.Btrfs, "btrfs", 4 << 40, (*agedFixture).measureVolume},
		{costs.SmallVolume, "ext4", 640 << 20, (*agedFixture).measureCopies},
		{costs.Share, "ext4", 4 << 40, (*agedFixture).measureShare},
	} {
		name := suite.fixture.String()
		t.Run(name, func(t *testing.T) {
			file := func(d costs.Dimensions) string { return filepath.Join(dir, name+"-"+d.String()+".json") }
			hasPassed := t.Run("measure", func(t *testing.T) {
				for _, d := range costs.Variants() {
					t.Run(d.String(), func(t *testing.T) {
						t.Parallel()
						withAgedFixture(t, suite, d, func(f *agedFixture) {
							suite.run(f)
							text, err := json.Marshal(f.measured)
							f.mustSucceed(err)
							f.mustSucceed(os.WriteFile(file(d), text, 0o600))
						})
					})
				}
			})
			if hasPassed {
				t.Run("check", func(t *testing.T) { suite.check(t, file) })
			}
		})
	}
}

func (s costSuite) check(t *testing.T, file func(costs.Dimensions) string) {
	all := map[costs.Dimensions]map[string]costs.Cost{}
	for _, d := range costs.Variants() {
		var measured map[string]costs.Cost
		text, err := os.ReadFile(file(d))
		if err == nil {
			err = json.Unmarshal(text, &measured)
		}
		if err != nil {
			t.Fatal(err)
		}
		all[d] = measured
	}
	if err := costs.Check(s.fixture, all); err != nil {
		t.Error(err)
	}
}
