package backup

import "testing"

func TestStatesAreApartFromBackups(t *testing.T) {
	t.Parallel()
	r, ctx := newRepository(t), t.Context()
	must(t, r.SaveState(ctx, "c-1", []byte("old")))
	must(t, r.SaveState(ctx, "c-2", []byte("new")))
	if backups, err := r.List(ctx); len(backups) > 0 || err != nil {
		t.Errorf("List() = %v, %v; want no backups", backups, err)
	}
	states, _, err := r.ListStates(ctx)
	if len(states) != 2 || states[0].Cluster != "c-2" {
		t.Fatalf("ListStates() = %v, %v; want two, the newest first", states, err)
	}
	must(t, r.ForgetStates(ctx, states[1:]))
	if data, err := r.ReadState(ctx, states[0].ID); string(data) != "new" {
		t.Errorf("the retained state is %q, %v", data, err)
	}
	if _, err := r.ReadState(ctx, states[1].ID); err == nil {
		t.Error("the forgotten state can still be read")
	}
}
