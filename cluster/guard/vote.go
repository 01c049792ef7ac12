package guard

import (
	"bytes"
	"encoding/binary"
	"fmt"

	"github.com/hashicorp/raft"
)

// VoteStore writes the term and the candidate of a vote as one record. Raft writes the term first.
// After a crash between the two writes, it would pair the new term with an earlier vote's
// candidate, and vote for that candidate without checking its log. VoteStore also retries failed
// writes, on which Raft would panic.
//
// Raft uses a stable store from one goroutine at a time.
type VoteStore struct {
	raft.StableStore
	Persistence
	term uint64 // term of a vote whose candidate has not been set yet, or 0
}

// Raft's two keys for a vote, and the key of the combined record.
const (
	keyVoteTerm      = "LastVoteTerm"
	keyVoteCandidate = "LastVoteCand"
	keyVote          = "Vote"
)

// SetUint64 implements raft.StableStore. It buffers the term of a vote until Set writes it with the
// candidate.
func (s *VoteStore) SetUint64(key []byte, value uint64) error {
	if string(key) != keyVoteTerm {
		// failpoint: term-writing
		err := s.retryWrite("its term or vote", func() error { return s.StableStore.SetUint64(key, value) })
		// failpoint: term-written
		return err
	}
	s.term = value
	return nil
}

// Set implements raft.StableStore.
func (s *VoteStore) Set(key, value []byte) error {
	if string(key) != keyVoteCandidate {
		return s.retryWrite("its term or vote", func() error { return s.StableStore.Set(key, value) })
	}
	if s.term == 0 {
		return fmt.Errorf("vote: candidate without a term")
	}
	record := append(binary.BigEndian.AppendUint64(nil, s.term), value...)
	s.term = 0
	// failpoint: vote-writing
	err := s.retryWrite("its term or vote", func() error { return s.StableStore.Set([]byte(keyVote), record) })
	// failpoint: vote-written
	return err
}

// GetUint64 implements raft.StableStore.
func (s *VoteStore) GetUint64(key []byte) (uint64, error) {
	if string(key) != keyVoteTerm {
		return s.StableStore.GetUint64(key)
	}
	term, _, err := s.readVote()
	return term, err
}

// Get implements raft.StableStore.
func (s *VoteStore) Get(key []byte) ([]byte, error) {
	if string(key) != keyVoteCandidate {
		return s.StableStore.Get(key)
	}
	_, candidate, err := s.readVote()
	return candidate, err
}

// readVote reads the combined record. It returns the inner store's not-found error unwrapped,
// because Raft compares the error's text.
func (s *VoteStore) readVote() (term uint64, candidate []byte, err error) {
	record, err := s.StableStore.Get([]byte(keyVote))
	if err != nil {
		return 0, nil, err
	}
	if len(record) < 8 {
		return 0, nil, fmt.Errorf("vote: record has %d bytes", len(record))
	}
	return binary.BigEndian.Uint64(record), bytes.Clone(record[8:]), nil
}
