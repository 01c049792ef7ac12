package fsm

import (
	"fmt"
	"testing"
)

func TestRevocationsAreLimited(t *testing.T) {
	m := newMachineWithProjectMember(t)
	revoke := func(id int, at int64) {
		if err := tryApply(t, m, Meta{At: at}, &RevokeSession{"mia", fmt.Sprint(id), at + 10}).Err; err != nil {
			t.Fatal(err)
		}
	}
	revoke(-1, 1)
	for id := range maxRevocations {
		revoke(id, 20)
	}
	if v := m.View(); v.IsSessionRevoked("mia", "-1") || !v.IsSessionRevoked("mia", "0") || v.User("mia").Account.Generation != 0 {
		t.Error("want only the expired revocation removed at the limit")
	}
	revoke(maxRevocations, 20)
	if v := m.View(); v.revocations.raw.len() != 0 || v.User("mia").Account.Generation == 0 {
		t.Error("want all sessions ended beyond the limit")
	}
}
