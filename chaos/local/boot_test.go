package local

import (
	"os/exec"
	"testing"
)

func TestBootIDChangesOnlyOnRequest(t *testing.T) {
	if err := exec.CommandContext(t.Context(), "unshare", "--mount", "true").Run(); err != nil {
		t.Skipf("needs mount namespaces: %v", err)
	}
	read := func(s *Server) string {
		name, args := s.withBootID("cat", []string{kernelBootID})
		id, err := exec.CommandContext(t.Context(), name, args...).CombinedOutput()
		if err != nil {
			t.Fatalf("%v: %s", err, id)
		}
		return string(id)
	}
	rebooted, other := &Server{Dir: t.TempDir()}, &Server{Dir: t.TempDir()}
	machine := read(other)
	previous := machine
	for range 2 {
		if err := rebooted.ChangeBootID(); err != nil {
			t.Fatal(err)
		}
		id := read(rebooted)
		if again := read(rebooted); id == previous || again != id {
			t.Errorf("boot IDs after %q = %q and %q, want the same new one", previous, id, again)
		}
		previous = id
	}
	if id := read(other); id != machine {
		t.Errorf("boot ID of another server = %q, want %q", id, machine)
	}
}
