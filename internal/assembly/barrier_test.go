package assembly

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

func TestCheckIsNode(t *testing.T) {
	machine := fsm.New()
	empty := machine.View()
	for i, command := range []fsm.Command{
		&fsm.InitCluster{
			Cluster: cairn.Cluster{ID: "c1", Name: "test", CAFingerprint: strings.Repeat("0", 64)},
			Admin:   cairn.User{Name: "admin", Role: cairn.UserAdmin, Serial: "01"},
		},
		&fsm.RegisterNode{Node: cairn.Node{ID: "n1", Name: "n1", Address: "127.0.0.1:1", CommandVersion: fsm.CurrentVersion}},
	} {
		if err := machine.Apply(uint64(i+1), fsm.Encode(fsm.Meta{At: 1}, command)).Err; err != nil {
			t.Fatal(err)
		}
	}
	for name, c := range map[string]struct {
		local, current *fsm.View
		readErr, want  error
	}{
		"known node without a leader":   {local: machine.View(), readErr: cairn.ErrUnavailable},
		"log not yet applied":           {local: empty, current: machine.View()},
		"unknown node":                  {local: empty, current: empty, want: cairn.ErrDenied},
		"unknown node without a leader": {local: empty, readErr: cairn.ErrUnavailable, want: cairn.ErrUnavailable},
	} {
		t.Run(name, func(t *testing.T) {
			read := func(context.Context) (*fsm.View, error) { return c.current, c.readErr }
			if err := checkIsNode(t.Context(), "n1", c.local, read); !errors.Is(err, c.want) {
				t.Errorf("checkIsNode() = %v, want %v", err, c.want)
			}
		})
	}
}
