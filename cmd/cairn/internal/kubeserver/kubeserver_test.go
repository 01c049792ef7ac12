package kubeserver

import (
	"context"
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
)

// unreadableSecrets fails every read with its error.
type unreadableSecrets struct {
	Secrets
	err error
}

func (s unreadableSecrets) GetSecret(context.Context, string, string) ([]byte, error) {
	return nil, s.err
}

// TestOnlyOneClusterIsCreated covers the decision. TestServersInKubernetes forms a real cluster.
func TestOnlyOneClusterIsCreated(t *testing.T) {
	for name, test := range map[string]struct {
		node, poolFile  string
		secretErr, want error
	}{
		"the founder":                 {"n1", "", cairn.ErrNotFound, nil},
		"another node":                {"n2", "", cairn.ErrNotFound, cairn.ErrUnavailable},
		"the Secret cannot be read":   {"n1", "", cairn.ErrDenied, cairn.ErrDenied},
		"the founder has an old pool": {"n1", "pool/volume", cairn.ErrNotFound, cairn.ErrExists},
	} {
		t.Run(name, func(t *testing.T) {
			s := &Server{Name: test.node, Founder: "n1", Address: netip.IPv6Loopback(), Dir: t.TempDir(), Secrets: unreadableSecrets{err: test.secretErr}}
			config, err := s.Config()
			if err := errors.Join(err, os.MkdirAll(filepath.Join(s.Dir, test.poolFile), 0o700)); err != nil {
				t.Fatal(err)
			}
			for range 2 {
				err := s.EnsureMember(t.Context(), config)
				if isMember, _ := node.Joined(config); !errors.Is(err, test.want) || isMember != (test.want == nil) {
					t.Errorf("got %v, and is a member: %t; want %v", err, isMember, test.want)
				}
			}
		})
	}
}
