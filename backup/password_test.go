package backup

import (
	"crypto/sha256"
	"fmt"
	"os"
	"strings"
	"testing"
)

// Each step is repeated, as it is after a crash.
func TestPasswordChange(t *testing.T) {
	withEachRestic(t, func(t *testing.T) {
		old := newRepository(t).withPassword("secret")
		next := old.withPassword("a new $ecret")
		next.Secrets.OldPassword = "secret"
		expect := func(keys int, isOldValid bool) {
			t.Helper()
			ids, err := next.listFiles(t.Context(), "keys")
			if _, oldErr := old.Check(t.Context()); err != nil || len(ids) != keys || isWrongPassword(oldErr) == isOldValid {
				t.Fatalf("the new password finds %d keys, %v, and the old one gets %v", len(ids), err, oldErr)
			}
		}
		if err := next.RemoveOldPassword(t.Context()); !isWrongPassword(err) {
			t.Errorf("removal before the new key exists: %v", err)
		}
		must(t, old.AddPassword(t.Context(), next.Secrets.Password))
		must(t, old.AddPassword(t.Context(), next.Secrets.Password))
		expect(2, true)

		// A task that has started with the old password continues with the new one.
		store := &Store{Repositories: map[string]Repository{old.Name: *old}}
		running, err := store.openRepository(old.Name, nil)
		must(t, err)
		store.Repositories[old.Name] = *next
		must(t, next.RemoveOldPassword(t.Context()))
		must(t, next.RemoveOldPassword(t.Context()))
		expect(1, false)
		_, err = running.List(t.Context())
		must(t, err)
	})
}

func TestNewKeysCannotHideTheOwners(t *testing.T) {
	t.Parallel()
	r := newRepository(t).withPassword("secret")
	files, err := os.ReadDir(r.Location + "/keys")
	must(t, err)
	key, err := os.ReadFile(r.Location + "/keys/" + files[0].Name())
	must(t, err)
	for range maxKeys - 1 {
		key = append(key, ' ')
		must(t, os.WriteFile(fmt.Sprintf("%s/keys/%x", r.Location, sha256.Sum256(key)), key, 0o600))
	}
	if err := r.AddPassword(t.Context(), "another"); !strings.Contains(fmt.Sprint(err), "has 8 keys") {
		t.Errorf("got %v", err)
	}
}
