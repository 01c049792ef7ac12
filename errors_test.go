package cairn

import (
	"cmp"
	"testing"
)

func TestSentinelsAreCompleteAndUnique(t *testing.T) {
	texts := make(map[string]bool)
	for _, err := range Sentinels() {
		if texts[err.Error()] {
			t.Errorf("two sentinels have the text %q", err)
		}
		texts[err.Error()] = true
	}
	if len(texts) != 19 {
		t.Errorf("Sentinels() has %d errors, want 19", len(texts))
	}
}

func TestTrimSentinels(t *testing.T) {
	for name, test := range map[string]struct{ message, want string }{
		"after advice":          {"share a: is protected; unprotect it: precondition not met", "share a: is protected; unprotect it"},
		"after a command":       {"pool a: differs; see: cairn pool show a: in use", "pool a: differs; see: cairn pool show a"},
		"after a cause":         {"cluster: no leader: unavailable", "cluster: no leader"},
		"after a clause":        {"type a: exists with another format: already exists", "type a: exists with another format"},
		"after a long phrase":   {"node a: it runs share servers: in use", "node a: it runs share servers"},
		"before advice":         {"share a: has snapshots: in use; delete them", "share a: has snapshots; delete them"},
		"a chain":               {"smb: not started (smbd: is not installed: not supported): is off: not supported: precondition not met", "smb: not started (smbd: is not installed): is off"},
		"repeated":              {"type a: not found: not found", "type a: not found"},
		"the only cause":        {"project a: already exists", ""},
		"a nested noun":         {"repository a: backup b: not found", ""},
		"a long noun":           {`line 3: document "a is b" of kind "c": not found`, ""},
		"the reason":            {"pool a: cannot create a snapshot: not supported", ""},
		"a cause of the kernel": {"file a is locked: open /a: permission denied", ""},
		"an unknown outcome":    {"share a: was sent; check it: outcome unknown", ""},
		"part of a phrase":      {"node a is down: unavailable since noon", ""},
		"alone":                 {"unavailable", ""},
	} {
		t.Run(name, func(t *testing.T) {
			if got, want := TrimSentinels(test.message), cmp.Or(test.want, test.message); got != want {
				t.Errorf("got  %s\nwant %s", got, want)
			}
		})
	}
}
