package ganesha_test

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/nfs/compound"
)

func parseRules(text string) (list []cairn.AccessRule) {
	for i, one := range strings.Split(text, ", ") {
		level, who, _ := strings.Cut(one, " ")
		list = append(list, cairn.AccessRule{ID: cairn.RuleID(fmt.Sprint(i)), Kind: cairn.AccessIP, Who: who, Level: cairn.AccessLevel(level), State: cairn.RuleActive})
	}
	return list
}

// accessLevel returns the access that a client at host has to the share: "rw", "ro", or "" for
// none.
func (n *nativeFixture) accessLevel(host string) cairn.AccessLevel {
	n.Helper()
	const opAccess, read, write = 3, 1, 4 | 8
	conn, err := compound.Dial(n.ctx, fmt.Sprintf("%s:%d", host, n.config.Port))
	n.requireNoError(err)
	defer conn.Close()
	answer, status, err := conn.Call(n.ctx, append(compound.Walk("srv", "cairn", string(shareID)), compound.Op(opAccess).U32(read|write))...)
	n.requireNoError(err)
	switch {
	case status != compound.OK:
		return ""
	case binary.BigEndian.Uint32(answer[4:])&write != 0:
		return cairn.AccessRW
	}
	return cairn.AccessRO
}

// TestNativeIPRulesMatchClientNetworks checks that Ganesha interprets every kind of client network
// as Cairn does.
func TestNativeIPRulesMatchClientNetworks(t *testing.T) {
	n := newNativeFixture(t)
	for _, tt := range []struct {
		rules  string
		v4, v6 cairn.AccessLevel // expected access of 127.0.0.1 and of ::1
	}{
		{"rw 127.0.0.1", "rw", ""},
		{"rw 0.0.0.0/0", "rw", ""},
		{"ro ::/0", "", "ro"},
		{"ro ::/0, rw ::1, ro 0.0.0.0/0", "ro", "rw"},
		{"rw 0.0.0.0, rw ::", "", ""},
		{"rw 128.0.0.0/1, rw 8000::/1", "", ""},
		{"ro 0.0.0.0/1, ro ::/1", "ro", "ro"},
		{"ro 127.0.0.0/8, rw 127.0.0.1, ro ::/99", "rw", "ro"},
		{"rw 127.0.0.0/8, ro 127.0.0.1, rw ::/120", "rw", "rw"},
		{"ro ::ffff:127.0.0.1, ro ::2/127", "ro", ""},
		{"rw ::/112, ro 127.0.0.0/8", "ro", "rw"},
		{"rw ::200/119, ro ::/64", "", "ro"},
		{"rw ::1000/116", "", ""},
		{"rw 127.0.0.1, rw fd00::/100, ro 2001:db8:1111:2222:3333:4444:5555:8000/113", "rw", ""},
	} {
		spec := n.spec
		spec.Rules = parseRules(tt.rules)
		n.mustExport(spec)
		if v4, v6 := n.accessLevel("127.0.0.1"), n.accessLevel("[::1]"); v4 != tt.v4 || v6 != tt.v6 {
			t.Errorf("%s: 127.0.0.1 has %q, ::1 has %q; want %q and %q", tt.rules, v4, v6, tt.v4, tt.v6)
		}
	}
	last := n.listExports()
	spec := n.spec
	spec.Rules = parseRules("rw 127.0.0.1, rw ::/100")
	if _, err := n.e.Export(n.ctx, spec); !errors.Is(err, cairn.ErrNotSupported) || !reflect.DeepEqual(n.listExports(), last) {
		t.Errorf("Export(unsupported network) = %v; want cairn.ErrNotSupported and the previous rules in force", err)
	}
}

// TestNativeRejectedChangeKeepsOldRules checks that the previous rules stay in force when Ganesha
// rejects an export or cannot parse its file. An invalid squash mode stands in for rules that
// Ganesha rejects.
func TestNativeRejectedChangeKeepsOldRules(t *testing.T) {
	n := newNativeFixture(t)
	n.spec.Rules = parseRules("rw 127.0.0.1, ro 10.0.0.7")
	at := n.mustExport(n.spec)
	for _, mode := range []cairn.SquashMode{"all_squash; CLIENT { Clients = 0.0.0.0/0; } Squash = all", "odd ]"} {
		spec := n.spec
		spec.Rules = parseRules("rw 127.0.0.1")
		spec.Squash.Mode = mode
		var first error
		for range 2 {
			_, err := n.e.Export(n.ctx, spec)
			if !errors.Is(err, cairn.ErrNotSupported) || errors.Is(err, cairn.ErrUnavailable) || first != nil && err.Error() != first.Error() {
				t.Fatalf("Export with squash %q: %v; want cairn.ErrNotSupported, as before: %v", mode, err, first)
			}
			first = err
		}
		t.Log(first)
		kept := n.spec
		// The rejected update also revoked the second rule, so only the first stays in force.
		kept.Rules = kept.Rules[:1]
		if list := n.listExports(); !reflect.DeepEqual(list, []drivers.ExportSpec{kept}) {
			t.Errorf("Exports after squash %q was rejected: %+v", mode, list)
		}
		n.expectFileContent(at, "hello", "world")
		text, err := os.ReadFile(filepath.Join(n.config.StateDir, "ganesha.conf"))
		if err != nil || strings.Contains(string(text), string(mode)) {
			t.Errorf("the rejected settings are still in the configuration: %v\n%s", err, text)
		}
	}
	n.spec.Rules = parseRules("ro 127.0.0.1")
	n.mustExport(n.spec)
	if got := n.accessLevel("127.0.0.1"); got != cairn.AccessRO {
		t.Errorf("access after a rule change that follows a rejection = %q, want ro", got)
	}
}

// TestNativeRuleChangeSurvivesExternalSIGHUP checks that Ganesha has its own process group, so that
// a SIGHUP to Cairn's group does not reach it. It also checks that a reload triggered by another
// sender does not keep a rule change from taking effect.
func TestNativeRuleChangeSurvivesExternalSIGHUP(t *testing.T) {
	n := newNativeFixture(t)
	n.mustExport(n.spec)
	group, err := syscall.Getpgid(n.e.PID())
	if err != nil || group != n.e.PID() {
		t.Fatalf("Ganesha %d is in the process group %d, %v", n.e.PID(), group, err)
	}
	for i := range 20 {
		n.requireNoError(syscall.Kill(n.e.PID(), syscall.SIGHUP))
		want := []cairn.AccessLevel{cairn.AccessRO, cairn.AccessRW}[i%2]
		spec := n.spec
		spec.Rules = parseRules(string(want) + " 127.0.0.1")
		n.mustExport(spec)
		// Poll, because Export may mistake the external reload for its own and return just before
		// its own reload finishes.
		for deadline := time.Now().Add(5 * time.Second); n.accessLevel("127.0.0.1") != want; {
			if time.Now().After(deadline) {
				t.Fatalf("round %d: level %q after Export, want %q", i, n.accessLevel("127.0.0.1"), want)
			}
		}
	}
}
