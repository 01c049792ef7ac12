package gateway

import (
	"crypto/tls"
	"encoding/base64"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/identity/identitytest"
)

// Requests must have the same result on the node that serves the share and on the other nodes.
func TestEveryNodeServesEveryShare(t *testing.T) {
	r := newTestCluster(t, 0)
	client := r.newClient("127.0.0.1")
	for _, node := range []cairn.NodeID{"n1", "n2", "n3"} {
		d := r.nodes[node]
		name := string(node)
		r.expectReply("PUT", d.sendRequest(client, "PUT", name, "text of "+name), http.StatusCreated, "")
		r.expectReply("MKCOL", d.sendRequest(client, "MKCOL", name+".d", ""), http.StatusCreated, "")
		r.expectReply("MOVE", d.sendRequest(client, "MOVE", name, "", "Destination", "https://"+d.address+"/shares/s1/"+name+".d/x%20y"), http.StatusCreated, "")
		for _, other := range r.nodes {
			r.expectReply("GET", other.sendRequest(client, "GET", name+".d/x%20y", ""), http.StatusOK, "text of "+name)
			r.expectReply("PROPFIND", other.sendRequest(client, "PROPFIND", name+".d", "", "Depth", "1"), http.StatusMultiStatus, "/shares/s1/"+name+".d/x%20y")
		}
		part := d.sendRequest(client, "GET", name+".d/x%20y", "", "Range", "bytes=5-6")
		r.expectReply("GET of a range", part, http.StatusPartialContent, "of")
		r.expectReply("GET of a missing file", d.sendRequest(client, "GET", "absent", ""), http.StatusNotFound, "no such file")
		r.expectReply("unknown share", d.sendRequest(client, "GET", "/shares/s9/x", ""), http.StatusServiceUnavailable, "does not serve")
		r.expectReply("path without a share", d.sendRequest(client, "GET", "/shares/", ""), http.StatusNotFound, "want a path")
	}
	if got := r.nodes["n3"].gateway.Counters(); got.Forwarded == 0 || got.Lost != 0 || got.Waited != 0 {
		t.Errorf("counters of n3: %+v", got)
	}
}

// A request body that has returned io.EOF must keep returning it. Once the response has started,
// the HTTP server would fail further reads. http.Transport reads again after EOF, and drops the
// connection on an error.
func TestRequestBodyKeepsReturningEOF(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		control := http.NewResponseController(w)
		body := &upload{ReadCloser: r.Body}
		text, err := io.ReadAll(body)
		if err != nil || string(text) != "question" {
			t.Errorf("the body is %q (%v)", text, err)
		}
		if err := control.Flush(); err != nil {
			t.Error(err)
		}
		if n, err := body.Read(make([]byte, 1)); n != 0 || !errors.Is(err, io.EOF) {
			t.Errorf("after the end there are %d bytes more (%v)", n, err)
		}
	}))
	defer server.Close()
	response, err := http.Post(server.URL, "text/plain", strings.NewReader("question"))
	if err != nil {
		t.Fatal(err)
	}
	response.Body.Close()
}

// If the server rejects an upload midway, the client must receive the error response although most
// of the body is still unsent.
func TestRejectionMidUploadReachesClient(t *testing.T) {
	r := newTestCluster(t, 0)
	client := r.newClient("127.0.0.1")
	r.nodes["n1"].setMiddleware(func(w http.ResponseWriter, q *http.Request, _ http.Handler) {
		_, _ = io.ReadFull(q.Body, make([]byte, 1<<20))
		http.Error(w, "the share is full", http.StatusInsufficientStorage)
	})
	for node, d := range r.nodes {
		for range 5 {
			r.expectReply("PUT through "+string(node), d.sendRequest(client, "PUT", "x", strings.Repeat("x", 8<<20)), http.StatusInsufficientStorage, "the share is full")
		}
	}
}

// The first bytes of a request or response must arrive before the sender has written the rest.
func TestBodiesAreStreamed(t *testing.T) {
	r := newTestCluster(t, 0)
	begun := make(chan struct{}, 1)
	more := make(chan struct{})
	r.nodes["n1"].setMiddleware(func(w http.ResponseWriter, q *http.Request, files http.Handler) {
		if q.Method == "PUT" {
			first := make([]byte, 5)
			if _, err := io.ReadFull(q.Body, first); err != nil || string(first) != "first" {
				t.Errorf("first read = %q (%v)", first, err)
			}
			begun <- struct{}{}
			n, err := io.Copy(io.Discard, q.Body)
			if err != nil || n != 1<<20 {
				t.Errorf("second read returned %d bytes (%v)", n, err)
			}
			return
		}
		w.Header().Set("Content-Length", "10")
		_, _ = io.WriteString(w, "first")
		_ = http.NewResponseController(w).Flush()
		<-more
		_, _ = io.WriteString(w, "after")
	})
	client := r.newClient("127.0.0.1")
	body, sender := io.Pipe()
	request, err := http.NewRequest("PUT", "https://"+r.nodes["n3"].address+"/shares/s1/x", body)
	r.must(err)
	done := make(chan error, 1)
	go func() {
		response, err := client.Do(request)
		if err == nil {
			response.Body.Close()
		}
		done <- err
	}()
	_, err = io.WriteString(sender, "first")
	r.must(err)
	// The handler must start reading before the rest of the body is sent.
	<-begun
	_, err = sender.Write(make([]byte, 1<<20))
	r.must(err)
	r.must(sender.Close())
	r.must(<-done)

	response, err := client.Get("https://" + r.nodes["n3"].address + "/shares/s1/x")
	r.must(err)
	defer response.Body.Close()
	first := make([]byte, 5)
	_, err = io.ReadFull(response.Body, first)
	r.must(err)
	close(more)
	rest, err := io.ReadAll(response.Body)
	r.must(err)
	if string(first)+string(rest) != "firstafter" {
		t.Errorf("read %q and %q", first, rest)
	}
}

// Access rules must see the original client, not the forwarding node. Only nodes may set the
// headers that identify the client.
func TestAccessRulesSeeOriginalClient(t *testing.T) {
	r := newTestCluster(t, 0)
	alice, mallory := identitytest.User(t, r.founder, "alice"), identitytest.User(t, r.founder, "mallory")
	stranger := *identitytest.Member(t, r.founder, "n4").Credential() // signed by the cluster's CA, but not a member
	certificate := base64.StdEncoding.EncodeToString(alice.Certificate[0])
	for name, c := range map[string]struct {
		rule   cairn.AccessRule
		from   string
		with   []tls.Certificate
		header []string
		want   int
	}{
		"address":                        {newAccessRule(cairn.AccessIP, "127.0.0.9"), "127.0.0.9", nil, nil, http.StatusMultiStatus},
		"another address":                {newAccessRule(cairn.AccessIP, "127.0.0.9"), "127.0.0.8", nil, nil, http.StatusForbidden},
		"address of the nodes":           {newAccessRule(cairn.AccessIP, "127.0.0.1"), "127.0.0.8", nil, nil, http.StatusForbidden},
		"forged address":                 {newAccessRule(cairn.AccessIP, "127.0.0.9"), "127.0.0.8", nil, []string{headerClient, "127.0.0.9:1"}, http.StatusForbidden},
		"usual header":                   {newAccessRule(cairn.AccessIP, "127.0.0.9"), "127.0.0.8", nil, []string{"X-Forwarded-For", "127.0.0.9"}, http.StatusForbidden},
		"address forged by a user":       {newAccessRule(cairn.AccessIP, "127.0.0.9"), "127.0.0.8", []tls.Certificate{alice}, []string{headerClient, "127.0.0.9:1"}, http.StatusForbidden},
		"address forged by a non-member": {newAccessRule(cairn.AccessIP, "127.0.0.9"), "127.0.0.8", []tls.Certificate{stranger}, []string{headerClient, "127.0.0.9:1"}, http.StatusForbidden},
		"certificate":                    {newAccessRule(cairn.AccessCert, "user/alice"), "127.0.0.8", []tls.Certificate{alice}, nil, http.StatusMultiStatus},
		"another certificate":            {newAccessRule(cairn.AccessCert, "user/alice"), "127.0.0.8", []tls.Certificate{mallory}, nil, http.StatusForbidden},
		"forged certificate": {
			newAccessRule(cairn.AccessCert, "user/alice"), "127.0.0.8", []tls.Certificate{mallory},
			[]string{headerClient, "127.0.0.9:1", headerCertificate, certificate}, http.StatusForbidden,
		},
		"password": {
			cairn.AccessRule{ID: "r", Kind: cairn.AccessUser, Who: "bob", Level: cairn.AccessRW, State: cairn.RuleActive, Secret: cairn.HashSecret([]byte("salt"), "open sesame")},
			"127.0.0.8", nil, []string{"Authorization", "Basic " + base64.StdEncoding.EncodeToString([]byte("bob:open sesame"))}, http.StatusMultiStatus,
		},
	} {
		r.exportReplica("s2", "n1", c.rule)
		client := r.newClient(c.from, c.with...)
		for node, d := range r.nodes {
			if got := d.sendRequest(client, "PROPFIND", "/shares/s2/", "", append(c.header, "Depth", "0")...); got.status != c.want {
				t.Errorf("%s, through %s: %d %s (%v), want %d", name, node, got.status, got.text, got.err, c.want)
			}
		}
	}
}

// A forwarded request is served or rejected, and never forwarded again.
func TestRequestIsForwardedAtMostOnce(t *testing.T) {
	r := newTestCluster(t, time.Hour)
	client := r.newClient("127.0.0.1", *r.nodes["n3"].id.Credential())
	got := r.nodes["n2"].sendRequest(client, "GET", "x", "", headerClient, "127.0.0.1:1")
	r.expectReply("a request forwarded to the wrong node", got, http.StatusServiceUnavailable, "does not serve")
	if got.header.Get("Cairn-Unchanged") == "" {
		t.Error("the response lacks the header that reports that nothing changed")
	}
	r.expectReply("an invalid client address", r.nodes["n1"].sendRequest(client, "GET", "x", "", headerClient, "nobody"), http.StatusBadRequest, headerClient)
	r.expectReply("an invalid certificate", r.nodes["n1"].sendRequest(client, "GET", "x", "", headerClient, "127.0.0.1:1", headerCertificate, "eA=="), http.StatusBadRequest, headerCertificate)
}

// Requests that arrive while the share is unavailable must wait, and run exactly once on the new
// active node.
func TestRequestsWaitForFailover(t *testing.T) {
	r := newTestCluster(t, testTimeout)
	client := r.newClient("127.0.0.1")
	d := r.nodes["n3"]
	r.expectReply("before", d.sendRequest(client, "PUT", "old", "1"), http.StatusCreated, "")
	r.must(r.nodes["n1"].server.Close()) // n1 crashes, but is not marked down yet.
	// Close idle connections to n1, because a request sent on one would have an unknown outcome and
	// not be retried.
	d.gateway.transport.CloseIdleConnections()
	replies := make(chan reply, 2)
	go func() { replies <- d.sendRequest(client, "PUT", "new", "2") }()
	go func() { replies <- d.sendRequest(client, "MKCOL", "dir", "") }()
	r.waitUntil("both requests wait", func() bool { return d.gateway.Counters().Waited == 2 })
	r.markDown("n1")
	r.failOver()
	r.exportReplica("s1", "n2", newAccessRule(cairn.AccessIP, "127.0.0.1"))
	for range 2 {
		r.expectReply("a request that waited", <-replies, http.StatusCreated, "")
	}
	r.expectReply("GET of the written file", r.nodes["n2"].sendRequest(client, "GET", "new", ""), http.StatusOK, "2")
}

// A request for a share that stays unavailable must time out, and the response must give the
// reason.
func TestUnavailableShareTimesOutWithReason(t *testing.T) {
	r := newTestCluster(t, 50*time.Millisecond)
	client := r.newClient("127.0.0.1")
	r.must(r.nodes["n1"].server.Close())
	got := r.nodes["n3"].sendRequest(client, "PUT", "x", "1")
	r.expectReply("node not yet marked down", got, http.StatusServiceUnavailable, "node n1 with the active replica of this share does not serve it now")
	if got.header.Get("Retry-After") == "" {
		t.Error("no Retry-After")
	}
	r.markDown("n1")
	r.expectReply("no failover", r.nodes["n3"].sendRequest(client, "GET", "x", ""), http.StatusServiceUnavailable, "no other replica has taken over")
	waited := r.nodes["n3"].gateway.Counters().Waited
	r.expectReply("node of the only replica is down", r.nodes["n3"].sendRequest(client, "GET", "/shares/s2/x", ""), http.StatusServiceUnavailable, "node n1 with the only replica of this share is down")
	if r.nodes["n3"].gateway.Counters().Waited != waited {
		t.Error("a request waited although no failover is possible")
	}
}

// A request to the active replica's own node must also wait until the replica is exported.
func TestLocalRequestWaitsForExport(t *testing.T) {
	r := newTestCluster(t, testTimeout)
	client := r.newClient("127.0.0.1")
	r.markDown("n1")
	r.failOver()
	replies := make(chan reply, 1)
	go func() { replies <- r.nodes["n2"].sendRequest(client, "PUT", "x", "text") }()
	r.waitUntil("the request waits", func() bool { return r.nodes["n2"].gateway.Counters().Waited == 1 })
	r.exportReplica("s1", "n2", newAccessRule(cairn.AccessIP, "127.0.0.1"))
	got := <-replies
	r.expectReply("PUT", got, http.StatusCreated, "")
	if len(got.header["Cairn-Unchanged"]) > 0 {
		t.Error("the response has a header from the suppressed 503")
	}
}

// This test breaks the connection between the nodes in every phase of a request. The request may be
// retried only if the first attempt cannot have had an effect.
func TestRetriesOnlyRequestsWithoutEffect(t *testing.T) {
	// hangUp closes the connection immediately, as a crashed process would. If the handler merely
	// returned, net/http would first wait for the request body.
	hangUp := func(w http.ResponseWriter, _ *http.Request) {
		conn, _, err := http.NewResponseController(w).Hijack()
		if err == nil {
			err = conn.Close()
		}
		if err != nil {
			t.Error(err)
		}
	}
	readAll := func(w http.ResponseWriter, q *http.Request) {
		_, _ = io.Copy(io.Discard, q.Body)
		hangUp(w, q)
	}
	truncateResponse := func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Length", "100")
		_, _ = io.WriteString(w, "half")
		_ = http.NewResponseController(w).Flush()
		panic(http.ErrAbortHandler)
	}
	refuse := func(status int, header string) func(http.ResponseWriter, *http.Request) {
		return func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set(header, "1")
			w.WriteHeader(status)
		}
	}
	const broken = -1
	for name, c := range map[string]struct {
		method, body string
		first        func(http.ResponseWriter, *http.Request)
		status       int
		seen         int32
	}{
		"DELETE, no response":                           {"DELETE", "", hangUp, http.StatusBadGateway, 1},
		"MKCOL, no response":                            {"MKCOL", "", hangUp, http.StatusBadGateway, 1},
		"PUT, no response after the body was read":      {"PUT", "text", readAll, http.StatusBadGateway, 1},
		"empty PUT, no response":                        {"PUT", "", hangUp, http.StatusBadGateway, 1},
		"PUT, no response and body unread":              {"PUT", "text", hangUp, http.StatusCreated, 2},
		"PUT, rejected before the body":                 {"PUT", "text", refuse(503, "Cairn-Unchanged"), http.StatusCreated, 2},
		"DELETE, rejected":                              {"DELETE", "", refuse(503, "Cairn-Unchanged"), http.StatusNotFound, 2},
		"DELETE, rejected without the Unchanged header": {"DELETE", "", refuse(503, "X"), http.StatusServiceUnavailable, 1},
		"DELETE, failed":                                {"DELETE", "", refuse(500, "Cairn-Unchanged"), http.StatusInternalServerError, 1},
		"GET, truncated response":                       {"GET", "", truncateResponse, broken, 1},
		"PUT, rejected after the body was read": {"PUT", "text", func(w http.ResponseWriter, q *http.Request) {
			_, _ = io.Copy(io.Discard, q.Body)
			refuse(503, "Cairn-Unchanged")(w, q)
		}, http.StatusServiceUnavailable, 1},
	} {
		t.Run(name, func(t *testing.T) {
			r := newTestCluster(t, testTimeout)
			client := r.newClient("127.0.0.1")
			d := r.nodes["n3"]
			r.expectReply("initial request that opens a reusable connection", d.sendRequest(client, "PROPFIND", "", "", "Depth", "0"), http.StatusMultiStatus, "")
			var seen atomic.Int32
			r.nodes["n1"].setMiddleware(func(w http.ResponseWriter, q *http.Request, files http.Handler) {
				if seen.Add(1) == 1 {
					c.first(w, q)
					return
				}
				files.ServeHTTP(w, q)
			})
			got := d.sendRequest(client, c.method, "x", c.body, "Idempotency-Key", "k")
			if c.status == broken {
				if got.err == nil {
					t.Errorf("a truncated response looks complete: %d %q", got.status, got.text)
				}
			} else if got.err != nil || got.status != c.status {
				t.Errorf("response: %d %s (%v), want %d", got.status, got.text, got.err, c.status)
			}
			if seen.Load() != c.seen {
				t.Errorf("the node received the request %d times, want %d", seen.Load(), c.seen)
			}
		})
	}
}

// Requests that hang on an unresponsive node must be cancelled when another node takes over.
func TestFailoverCancelsHungRequests(t *testing.T) {
	r := newTestCluster(t, testTimeout)
	client := r.newClient("127.0.0.1")
	d := r.nodes["n3"]
	stuck := make(chan struct{}, 2)
	r.nodes["n1"].setMiddleware(func(_ http.ResponseWriter, q *http.Request, _ http.Handler) {
		stuck <- struct{}{}
		<-q.Context().Done()
		// Abort instead of returning. Returning would send a 200, which could reach the gateway
		// before it has closed the connection.
		panic(http.ErrAbortHandler)
	})
	put, mkcol := make(chan reply, 1), make(chan reply, 1)
	go func() { put <- d.sendRequest(client, "PUT", "x", "text") }()
	go func() { mkcol <- d.sendRequest(client, "MKCOL", "y", "") }()
	<-stuck
	<-stuck
	r.markDown("n1")
	r.failOver()
	r.expectReply("MKCOL with an unknown outcome", <-mkcol, http.StatusBadGateway, "not known")
	r.exportReplica("s1", "n2", newAccessRule(cairn.AccessIP, "127.0.0.1"))
	r.expectReply("PUT whose body was not sent", <-put, http.StatusCreated, "")
	r.expectReply("GET", d.sendRequest(client, "GET", "x", ""), http.StatusOK, "text")
}

// HTTP/1.0 has no 1xx responses. A client such as nginx would mistake one for the final response.
func TestHTTP10ClientGetsNoInterimResponse(t *testing.T) {
	r := newTestCluster(t, testTimeout)
	conn, err := tls.Dial("tcp", r.nodes["n3"].address, &tls.Config{RootCAs: r.founder.Roots(), ServerName: "127.0.0.1"})
	r.must(err)
	defer conn.Close()
	r.must(conn.SetDeadline(time.Now().Add(testTimeout)))
	_, err = io.WriteString(conn, "PUT /shares/s1/old HTTP/1.0\r\nContent-Length: 3\r\n\r\nold")
	r.must(err)
	if response, err := io.ReadAll(conn); err != nil || !strings.HasPrefix(string(response), "HTTP/1.0 201 ") {
		t.Errorf("HTTP/1.0 client got %q, %v", response, err)
	}
}
