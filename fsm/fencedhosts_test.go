package fsm

import (
	"errors"
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
)

func TestFencedHostStaysUntilUserDecides(t *testing.T) {
	const (
		attach   = "allow s-db host web1 rw id=old;"
		loss     = "mirrors r-db loss;"
		fence    = attach + loss + "mirrors r-db members=r-db-2,r-db-3; report r-db present;"
		reattach = "allow s-db host web1 rw id=old reattach=yes;"
	)
	for name, c := range map[string]struct {
		script              string
		isFenced, hasAccess bool
		err                 error
	}{
		"flushed":                  {script: attach + "mirrors r-db loss flushed", hasAccess: true},
		"not flushed":              {script: fence, isFenced: true},
		"flushed only later":       {script: fence + "mirrors r-db loss flushed", isFenced: true},
		"detached before":          {script: attach + "deny old;" + loss},
		"reattached":               {script: fence + reattach, hasAccess: true},
		"reattached after two":     {script: attach + loss + loss + "report r-db present;" + reattach, hasAccess: true},
		"not yet locked out":       {script: attach + loss + reattach, isFenced: true, err: cairn.ErrBusy},
		"another host is attached": {script: fence + "allow s-db host web2 rw;" + reattach, isFenced: true, err: cairn.ErrInUse},
		"new secret":               {script: fence + "allow s-db host web1 rw;" + reattach, err: cairn.ErrNotFound},
		"detached":                 {script: fence + "deny old fenced=s-db;" + reattach, err: cairn.ErrNotFound},
		"detached while denying":   {script: attach + loss + "deny old"},
		"transferred":              {script: fence + "offer s-db until=1000; accept s-db api;" + reattach, err: cairn.ErrNotFound},
	} {
		t.Run(name, func(t *testing.T) {
			v, err := runMirroredScript(t, c.script)
			if !errors.Is(err, c.err) {
				t.Fatalf("got %v, want %v", err, c.err)
			}
			rule := v.Rule("old")
			hasAccess := rule != nil && !rule.State.Denied()
			isFenced := slices.ContainsFunc(slices.Collect(v.Conditions()), func(c cairn.Condition) bool { return c.Reason == cairn.ReasonHostFenced })
			if hasAccess != c.hasAccess || isFenced != c.isFenced {
				t.Errorf("has access: %t, is reported as fenced: %t", hasAccess, isFenced)
			}
		})
	}
}
