package cluster_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cluster/clustertest"
	"github.com/cairn-storage/cairn/fsm"
)

func joinCluster(t *testing.T, dir, token string) (*cluster.Identity, error) {
	t.Helper()
	return cluster.Join(t.Context(), cluster.JoinConfig{DataDir: dir, Token: token, Hosts: []string{"127.0.0.1"}})
}

// TestJoinRejectsOlderVersion checks that a binary too old to read the state is rejected before its
// token is consumed.
func TestJoinRejectsOlderVersion(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	token, dir := c.Token("n2"), t.TempDir()
	_, err := cluster.Join(t.Context(), cluster.JoinConfig{DataDir: dir, Token: token, Version: fsm.CurrentVersion - 1})
	if !errors.Is(err, cairn.ErrUpgrade) || !strings.Contains(err.Error(), "install the version of the other nodes") {
		t.Errorf("Join() with an older version = %v, want ErrUpgrade", err)
	}
	if _, err := joinCluster(t, dir, token); err != nil {
		t.Errorf("the rejected join consumed the token: %v", err)
	}
}

// TestJoinSendsOlderNodesNoName edits a token so that the request has a field of a newer version.
func TestJoinSendsOlderNodesNoName(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	token, leader := editToken(t, c.Token("n2"), func(token *cluster.Token) { token.Name = "" }), c.Leader()
	old := *leader.View().Node(leader.Identity().Node)
	old.CommandVersion = 8
	result, err := leader.Apply(t.Context(), fsm.Meta{At: time.Now().UnixNano()}, &fsm.RegisterNode{Node: old})
	if err = errors.Join(err, result.Err); err != nil {
		t.Fatal(err)
	}
	if _, err := cluster.Join(t.Context(), cluster.JoinConfig{DataDir: t.TempDir(), Token: token, Name: "n2"}); !errors.Is(err, cairn.ErrUpgrade) {
		t.Errorf("Join() = %v, want ErrUpgrade", err)
	}
}

// editToken decodes a join token, applies change and encodes it again.
func editToken(t *testing.T, text string, change func(*cluster.Token)) string {
	t.Helper()
	token, err := cluster.ParseToken(text)
	if err != nil {
		t.Fatal(err)
	}
	change(&token)
	if text, err = token.Encode(); err != nil {
		t.Fatal(err)
	}
	return text
}

// TestFailedJoinLeavesNoIdentity checks that each failed join returns a clear one-line error and
// leaves no identity in the data directory.
func TestFailedJoinLeavesNoIdentity(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	other := clustertest.Start(t, 1)
	good := c.Token("n2")
	used := c.Token("n3")
	if _, err := joinCluster(t, t.TempDir(), used); err != nil {
		t.Fatal(err)
	}
	past := clustertest.Meta()
	past.At -= int64(2 * time.Hour)
	expired, _, err := c.Leader().CreateToken(t.Context(), past, "n4", time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	now := time.Now
	for _, test := range []struct {
		name  string
		token string
		now   func() time.Time
		want  error
		text  string
	}{
		{"not a token", "hello", now, cairn.ErrInvalid, "paste the whole line"},
		{"half a token", good[:len(good)/2], now, cairn.ErrInvalid, "paste the whole line"},
		{"used by another machine", used, now, cairn.ErrPrecondition, "was used by another machine; a token works only once"},
		{"expired", expired, now, cairn.ErrPrecondition, "has expired; create a new one"},
		{"wrong secret", editToken(t, good, func(token *cluster.Token) { token.Secret[0]++ }), now, cairn.ErrDenied, "wrong secret"},
		{"unknown", editToken(t, good, func(token *cluster.Token) { token.ID = "x" }), now, cairn.ErrNotFound, "is not known"},
		{"pin of another cluster", editToken(t, good, func(token *cluster.Token) {
			token.Fingerprint = other.Nodes[0].Identity().Cluster.CAFingerprint
		}), now, cairn.ErrUnauthenticated, "another fingerprint"},
		{"address of another cluster", editToken(t, good, func(token *cluster.Token) {
			token.Addresses = []string{other.Nodes[0].Address}
		}), now, cairn.ErrUnauthenticated, "another fingerprint"},
		{"unreachable address", editToken(t, good, func(token *cluster.Token) { token.Addresses = []string{"127.0.0.1:1"} }), now, nil, "connection refused"},
		{"clock ahead", good, func() time.Time { return now().Add(5 * time.Minute) }, cairn.ErrPrecondition, "clock: is 5m0s ahead of that of the leader n1"},
		{"clock behind", good, func() time.Time { return now().Add(-61 * time.Second) }, cairn.ErrPrecondition, "behind that of the leader n1"},
	} {
		t.Run(test.name, func(t *testing.T) {
			dir := t.TempDir()
			before := c.Leader().View().Index()
			_, err := cluster.Join(t.Context(), cluster.JoinConfig{DataDir: dir, Token: test.token, Now: test.now})
			if isGuess := test.name == "unknown" || test.name == "wrong secret"; isGuess && c.Leader().View().Index() != before {
				t.Error("a client without a valid token caused a log entry")
			}
			if err == nil || test.want != nil && !errors.Is(err, test.want) {
				t.Fatalf("got %v, want %v", err, test.want)
			}
			if !strings.Contains(err.Error(), test.text) || strings.Contains(err.Error(), "\n") {
				t.Errorf("message %q, want one line with %q", err, test.text)
			}
			if _, err := cluster.LoadIdentity(dir); !errors.Is(err, cairn.ErrNotFound) {
				t.Errorf("the directory has an identity: %v", err)
			}
		})
	}
	// None of the failed attempts consumed the valid token.
	if id, err := joinCluster(t, t.TempDir(), good); err != nil || id.Name != "n2" {
		t.Errorf("good token: %v", err)
	}
}

// TestNoJoinTokenBeforeFirstNodeRegisters checks that no join token is issued before the first node
// has registered. If another node registered first, the first node would be missing from the member
// list and count as permanently removed.
func TestNoJoinTokenBeforeFirstNodeRegisters(t *testing.T) {
	t.Parallel()
	c, dir := clustertest.New(t), t.TempDir()
	if _, err := cluster.Init(cluster.InitConfig{DataDir: dir, NodeName: "n1", ClusterName: "test", Hosts: []string{"127.0.0.1"}}); err != nil {
		t.Fatal(err)
	}
	c.Nodes = append(c.Nodes, &clustertest.Server{Name: "n1", DataDir: dir})
	t.Cleanup(func() { c.Kill(0) })
	c.Open(0)
	if _, _, err := c.Leader().CreateToken(t.Context(), clustertest.Meta(), "n2", 0); !errors.Is(err, cairn.ErrUnavailable) {
		t.Errorf("a token before the leader has announced itself: %v, want %v", err, cairn.ErrUnavailable)
	}
	c.Announce(0)
	if _, err := joinCluster(t, t.TempDir(), c.Token("n2")); err != nil {
		t.Error(err)
	}
}

// TestOnlyOneConcurrentJoinPerTokenSucceeds checks that exactly one of several machines that join
// with the same token succeeds.
func TestOnlyOneConcurrentJoinPerTokenSucceeds(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	token := c.Token("n4")
	const racers = 6
	results := make(chan error, racers)
	for range racers {
		dir := t.TempDir()
		go func() {
			_, err := cluster.Join(t.Context(), cluster.JoinConfig{DataDir: dir, Token: token})
			results <- err
		}()
	}
	won := 0
	for range racers {
		switch err := <-results; {
		case err == nil:
			won++
		case !errors.Is(err, cairn.ErrPrecondition):
			t.Error(err)
		}
	}
	if won != 1 {
		t.Errorf("%d machines have joined, want 1", won)
	}
}

// TestJoinRetryAfterCrashYieldsSameNode simulates a lost join response: the token is consumed, but
// the machine's disk is as it was before the request. A retry with the same directory must yield
// the same node.
func TestJoinRetryAfterCrashYieldsSameNode(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	token, dir, before := c.Token("n2"), t.TempDir(), filepath.Join(t.TempDir(), "before")
	first, err := cluster.Join(t.Context(), cluster.JoinConfig{DataDir: dir, Token: token, Now: func() time.Time {
		// Save the directory as it is before the request: Join calls Now just before it sends the
		// request.
		if err := os.CopyFS(before, os.DirFS(dir)); err != nil {
			t.Error(err)
		}
		return time.Now()
	}})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := cluster.LoadIdentity(before); !errors.Is(err, cairn.ErrNotFound) {
		t.Fatalf("an incomplete identity was loaded: %v", err)
	}
	second, err := joinCluster(t, before, token)
	if err != nil || first.Node != second.Node {
		t.Fatalf("retry by the same machine: %v", err)
	}
	if _, err := joinCluster(t, t.TempDir(), token); !errors.Is(err, cairn.ErrPrecondition) {
		t.Errorf("another machine: %v", err)
	}
	if _, err := joinCluster(t, dir, token); !errors.Is(err, cairn.ErrExists) || !strings.Contains(err.Error(), "already belongs to node n2 of cluster test") {
		t.Errorf("Join() after a completed join = %v, want ErrExists", err)
	}
	if _, err := cluster.Init(cluster.InitConfig{DataDir: dir, NodeName: "n1", ClusterName: "other"}); !errors.Is(err, cairn.ErrExists) {
		t.Errorf("another cluster in the same directory: %v", err)
	}
}

// TestJoinThroughAFollower checks that a follower serves a join, including the cluster's fixed
// settings.
func TestJoinThroughAFollower(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 3)
	for i, s := range c.Nodes {
		if !s.IsLeader() {
			token := editToken(t, c.Token("x"+s.Name), func(token *cluster.Token) { token.Addresses = []string{c.Nodes[i].Address} })
			if id, err := joinCluster(t, t.TempDir(), token); err != nil || id.Patience != clustertest.Patience {
				t.Errorf("through %s: %+v, %v", s.Name, id, err)
			}
		}
	}
}

// TestCreateTokenIsIdempotent checks that a retry with the same idempotency token returns the same
// join token. If the join token was deleted since, the error must say that the request was carried
// out, because a plain "not found" means that nothing was done.
func TestCreateTokenIsIdempotent(t *testing.T) {
	t.Parallel()
	c := clustertest.Start(t, 1)
	meta := clustertest.Meta()
	meta.Token = "00000000-0000-4000-8000-000000000001"
	first, node, err := c.Leader().CreateToken(t.Context(), meta, "n2", 0)
	if err != nil {
		t.Fatal(err)
	}
	second, again, err := c.Leader().CreateToken(t.Context(), meta, "n2", 0)
	if err != nil || first != second || node != again {
		t.Errorf("the retry returned a different token: %v", err)
	}
	if _, _, err := c.Leader().CreateToken(t.Context(), clustertest.Meta(), "n9", 25*time.Hour); !errors.Is(err, cairn.ErrInvalid) {
		t.Errorf("CreateToken() with a TTL of 25 hours = %v", err)
	}
	if _, err := joinCluster(t, t.TempDir(), second); err != nil {
		t.Error(err)
	}
	for row := range c.Leader().View().Tokens() {
		if _, err := c.Leader().Apply(t.Context(), clustertest.Meta(), &fsm.DeleteJoinToken{ID: row.ID}); err != nil {
			t.Fatal(err)
		}
	}
	_, _, err = c.Leader().CreateToken(t.Context(), meta, "n2", 0)
	if !errors.Is(err, cairn.ErrNotFound) || !strings.Contains(err.Error(), "the request was carried out") {
		t.Errorf("retry after the token was deleted: %v", err)
	}
}
