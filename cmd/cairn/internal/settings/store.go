package settings

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"sync"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/record"
)

// storeFile, in the data directory, has the cluster's settings that have passed this node's
// checks. The replicated state owns them. With the copy, a starting node fences and serves its
// protocols before it has caught up.
const storeFile = "settings.json"

// firstVersion is the UpdatedAt of a protocol that a new node serves before the cluster has set it.
const firstVersion = 1

// savedSetting is a cairn.Setting in storeFile.
type savedSetting struct {
	Values        map[string]string `json:"values,omitempty"`
	SealedSecrets []byte            `json:"sealed_secrets,omitempty"`
	UpdatedAt     int64             `json:"updated_at"`
}

// State is the result of the latest attempt to apply one version of a setting.
type State struct {
	State     cairn.SettingState
	Reason    string
	UpdatedAt int64
}

// Store holds what this node has done with the cluster's settings, by section.
type Store struct {
	path      string
	writeFile func(path string, data []byte, mode os.FileMode) error

	writing   sync.Mutex // orders the writes of the file, during which mu is free
	isInDoubt bool       // the file may differ from rows; guarded by writing

	mu     sync.Mutex
	rows   map[string]savedSetting // the contents of the file
	states map[string]State
}

// Load reads the saved settings. A node that has never saved any starts with the first protocols.
// Load returns an empty store together with an error if the file cannot be read.
func Load(dataDir string, first []cairn.Protocol) (*Store, error) {
	s := &Store{path: filepath.Join(dataDir, storeFile), writeFile: record.WriteFile, rows: make(map[string]savedSetting), states: make(map[string]State)}
	var rows map[string]savedSetting
	data, err := record.ReadFile(s.path)
	if err == nil && data != nil {
		err = json.Unmarshal(data, &rows)
	}
	if err != nil {
		s.isInDoubt = true
		return s, fmt.Errorf("%s: %w", s.path, err)
	}
	if maps.Copy(s.rows, rows); data == nil {
		for _, protocol := range first {
			s.rows[string(protocol)] = savedSetting{UpdatedAt: firstVersion}
		}
	}
	return s, nil
}

func (s *Store) savedRows() map[string]savedSetting {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.rows)
}

// Saved returns the setting that the node uses at its next start, or nil.
func (s *Store) Saved(section string) *cairn.Setting {
	row, ok := s.savedRows()[section]
	if !ok {
		return nil
	}
	return &cairn.Setting{Section: section, Values: row.Values, SealedSecrets: row.SealedSecrets, UpdatedAt: row.UpdatedAt}
}

// save stores the setting of a section durably. A nil row removes it.
func (s *Store) save(section string, row *cairn.Setting) error {
	s.writing.Lock()
	defer s.writing.Unlock()
	rows := s.savedRows()
	if rows[section].UpdatedAt == updatedAt(row) && !s.isInDoubt {
		return nil
	}
	if delete(rows, section); row != nil {
		rows[section] = savedSetting{row.Values, row.SealedSecrets, row.UpdatedAt}
	}
	data, err := json.Marshal(rows)
	if err == nil {
		err = s.writeFile(s.path, data, 0o600)
	}
	// The write may have failed after it replaced the file.
	if s.isInDoubt = err != nil; err != nil {
		return fmt.Errorf("save the setting: %w", err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.rows = rows
	return nil
}

// updatedAt identifies the version of a setting. It is 0 for nil.
func updatedAt(row *cairn.Setting) int64 {
	if row == nil {
		return 0
	}
	return row.UpdatedAt
}

func (s *Store) setState(section string, state State, isRemoved bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.states[section] = state; isRemoved {
		delete(s.states, section)
	}
}

// States returns the state of each section, except those whose removal is complete.
func (s *Store) States() map[string]State {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.states)
}
