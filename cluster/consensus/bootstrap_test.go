package consensus

import (
	"errors"
	"log/slog"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/cairn-storage/cairn/fsm"
)

// TestBootstrapIsRepeatedAfterCrash covers a crash between Raft's two bootstrap writes, the term
// and the first entry. Such a node must bootstrap again, or it would never have a voter. A node
// that has lost its log must not.
func TestBootstrapIsRepeatedAfterCrash(t *testing.T) {
	for _, c := range []struct {
		name         string
		left         func(s *stores) error
		canBootstrap bool
	}{
		{"nothing yet", func(*stores) error { return nil }, true},
		{"the term alone", func(s *stores) error { return s.vote.SetUint64(keyTerm, bootstrapTerm) }, true},
		{"a later term, so the log is lost", func(s *stores) error { return s.vote.SetUint64(keyTerm, bootstrapTerm+1) }, false},
		{"a vote, so the log is lost", func(s *stores) error {
			return errors.Join(s.vote.SetUint64(keyTerm, bootstrapTerm), s.vote.SetUint64(keyVoteTerm, 1), s.vote.Set([]byte("LastVoteCand"), []byte("n1")))
		}, false},
		{"the first entry", func(s *stores) error {
			return errors.Join(s.vote.SetUint64(keyTerm, bootstrapTerm), s.logs.StoreLog(&raft.Log{Index: 1, Term: 1, Type: raft.LogConfiguration}))
		}, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			s, err := openStores(&Config{Dir: t.TempDir(), Machine: fsm.New(), Logger: slog.New(slog.DiscardHandler)}, t.Context().Done())
			if err != nil {
				t.Fatal(err)
			}
			defer func() { _ = s.close() }()
			if err := c.left(s); err != nil {
				t.Fatal(err)
			}
			founds, err := s.canBootstrap()
			if err != nil || founds != c.canBootstrap {
				t.Errorf("canBootstrap() = %t, %v, want %t", founds, err, c.canBootstrap)
			}
		})
	}
	at, dir := freeAddress(t), t.TempDir()
	s, err := openStores(&Config{Dir: dir, Machine: fsm.New(), Logger: slog.New(slog.DiscardHandler)}, t.Context().Done())
	if err == nil {
		err = errors.Join(s.vote.SetUint64(keyTerm, bootstrapTerm), s.close())
	}
	if err != nil {
		t.Fatal(err)
	}
	mustCreateShareType(t, openEngine(t, "n1", dir, at, singleVoterConfig("n1", at)), "x")
}
