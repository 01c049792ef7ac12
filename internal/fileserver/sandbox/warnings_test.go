package sandbox

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/testkit/disktest"
)

func TestNativeWarningsOfSambaReachTheNode(t *testing.T) {
	if runIsolated(t) {
		return
	}
	f := newFixture(t)
	var warnings sync.Map
	f.host.config.Warn = func(id cairn.LoopID, warning error) { warnings.Store(id, fmt.Sprint(warning)) }
	s, spec := f.start(newSpec("server", flat("a"))), f.newExport(cairn.ProtocolSMB, "a")
	expect := func(want string) {
		t.Helper()
		eventually(t, func() error {
			if got, _ := warnings.Load(cairn.LoopID{Loop: cairn.LoopPermissions, Instance: string(spec.ID.Replica)}); !strings.Contains(fmt.Sprint(got), want) {
				return fmt.Errorf("warning %q; want %q", got, want)
			}
			return nil
		})
	}
	spec.Root = mountNewFileSystem(t, "ext4")
	disktest.Run(t, "chattr", "+i", spec.Root+"/lost+found")
	f.export(s, cairn.ProtocolSMB, spec)
	expect("lost+found")
	must(t, s.Exporter(cairn.ProtocolSMB).Unexport(t.Context(), spec.ID))
	expect("<nil>")
	must(t, s.Stop(t.Context()))
}
