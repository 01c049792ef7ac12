package fsm

import (
	"errors"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestIncomingHostReplacesOnlyEarlierOnes(t *testing.T) {
	const (
		settle = "report r-db present;"
		first  = "allow s-db host a rw id=a replays=yes;" + settle
		loss   = "mirrors r-db loss;"
	)
	join := func(host string) string {
		return "allow s-db host " + host + " rw id=" + host + " replays=yes incoming=yes;" + settle
	}
	write := func(host string) string { return "allow s-db host " + host + " rw id=" + host + " takeover=yes;" }
	for name, c := range map[string]struct {
		script string
		hosts  string // those with access; an incoming one is in brackets
		err    error
	}{
		"only host":                  {script: join("a"), hosts: "a"},
		"beside a host":              {script: first + join("b"), hosts: "a [b]"},
		"repeated by both":           {script: first + join("b") + join("a") + join("b"), hosts: "a [b]"},
		"first write":                {script: first + join("b") + write("b"), hosts: "b"},
		"repeated takeover":          {script: first + join("b") + write("b") + settle + join("c") + write("b"), hosts: "b [c]"},
		"failed migration":           {script: first + join("b") + "deny b", hosts: "a"},
		"next migration has started": {script: first + join("b") + join("c") + write("b"), hosts: "b [c]"},
		"middle host never wrote":    {script: first + join("b") + join("c") + write("c"), hosts: "c"},
		"replaced host writes":       {script: first + join("b") + join("c") + write("c") + write("b"), hosts: "c", err: cairn.ErrNotFound},
		"replaced host is gone":      {script: first + join("b") + write("b") + settle + write("a"), hosts: "b", err: cairn.ErrNotFound},
		"replaced host attaches":     {script: first + join("b") + write("b") + settle + "allow s-db host a rw", hosts: "b", err: cairn.ErrInUse},
		"back again":                 {script: first + join("b") + write("b") + settle + join("a") + write("a"), hosts: "a"},
		"another host's attachment":  {script: first + join("b") + "allow s-db host c rw id=b takeover=yes", hosts: "a [b]", err: cairn.ErrNotFound},
		"plain request beside":       {script: first + join("b") + "allow s-db host b rw", hosts: "a [b]", err: cairn.ErrInUse},
		"plain request alone":        {script: first + join("b") + "deny a;" + settle + "allow s-db host b rw", hosts: "b"},
		"same name, same machine":    {script: "allow s-db host a rw machine=x; allow s-db host a rw machine=x; allow s-db host a rw", hosts: "a"},
		"same name, other machine":   {script: first + "allow s-db host a rw machine=x; allow s-db host a rw machine=y", hosts: "a", err: cairn.ErrExists},
		"no relay":                   {script: first + "allow s-db host b rw incoming=yes", hosts: "a", err: cairn.ErrNotSupported},
		"reader":                     {script: first + "allow s-db host b ro id=b replays=yes incoming=yes;" + write("b"), hosts: "a [b]", err: cairn.ErrPrecondition},
		"during an export":           {script: "export s-db lease=100;" + "allow s-db host b rw replays=yes incoming=yes", hosts: "export-t1", err: cairn.ErrBusy},
		"power fails before":         {script: first + join("b") + loss, hosts: "a [b]"},
		"power fails after":          {script: first + join("b") + write("b") + loss, hosts: "b"},
		"writer cannot replay":       {script: "allow s-db host a rw;" + join("b") + loss},
	} {
		t.Run(name, func(t *testing.T) {
			v, err := runMirroredScript(t, c.script)
			if !errors.Is(err, c.err) {
				t.Fatalf("got %v, want %v", err, c.err)
			}
			var hosts []string
			for rule := range v.RulesOf("s-db", "") {
				switch {
				case rule.State.Denied():
				case rule.IsIncoming():
					hosts = append(hosts, "["+rule.Who+"]")
				default:
					hosts = append(hosts, rule.Who)
				}
			}
			if got := strings.Join(hosts, " "); got != c.hosts {
				t.Errorf("got hosts %q, want %q", got, c.hosts)
			}
		})
	}
}

// randomIncomingCommand attaches an incoming host, or lets one take over.
func (h *history) randomIncomingCommand() Command {
	rule := h.randomAttachment()
	rule.ReplaysWrites, rule.IncomingOrder = true, 1
	if old := h.a.View().RulesOf(rule.Share, ""); h.withProbability(50) {
		for other := range old {
			if other.IsIncoming() {
				return &AllowAccess{Rule: *other, IsTakeover: true}
			}
		}
	}
	return &AllowAccess{Rule: rule}
}
