package console

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/audit"
)

var ann = Person{User: "ann", Serial: "7f"}

// newTestConsole returns a console without an API connection. Its only user is ann.
func newTestConsole(t *testing.T, key string) *Console {
	t.Helper()
	c, err := New(Config{
		Self: "n1", Key: func() []byte { return []byte(key) }, URL: "https://n1:7452",
		User: func(who Person) (*cairn.User, error) {
			if who != ann {
				return nil, cairn.ErrUnauthenticated
			}
			return &cairn.User{Name: "ann", Role: cairn.UserReader}, nil
		},
		Certificate: func(*http.Request) (Person, bool) { return Person{}, false },
		Audit:       func(audit.Entry) {},
	})
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// TestCallRequiresSessionAndAllowedMethod checks that a page can call only the allowed methods, and
// only with a same-origin session.
func TestCallRequiresSessionAndAllowedMethod(t *testing.T) {
	c := newTestConsole(t, "key")
	value, err := c.encodeSession(newSession(ann, time.Now()))
	if err != nil {
		t.Fatal(err)
	}
	const good = `{"call":"NodeService/DrainNode","request":{"node":"n1"}}`
	for name, test := range map[string]struct {
		body, site, cookie string
		want               int
	}{
		"not logged in":      {good, "same-origin", "", http.StatusUnauthorized},
		"cross-site request": {good, "cross-site", value, http.StatusForbidden},
		"same-site request":  {good, "same-site", value, http.StatusForbidden},
		"method not allowed": {`{"call":"ClusterService/TransferLeadership"}`, "same-origin", value, http.StatusBadRequest},
		"peer service":       {`{"call":"../cairn.peer.v1.LeaseService/Renew"}`, "same-origin", value, http.StatusBadRequest},
		"unknown field":      {`{"call":"NodeService/DrainNode","request":{"knot":"n1"}}`, "same-origin", value, http.StatusBadRequest},
		"invalid JSON":       {"node=n1", "same-origin", value, http.StatusBadRequest},
	} {
		request := httptest.NewRequest(http.MethodPost, Path+"call", strings.NewReader(test.body))
		request.Header.Set("Sec-Fetch-Site", test.site)
		request.AddCookie(&http.Cookie{Name: cookieName, Value: test.cookie})
		recorder := httptest.NewRecorder()
		c.ServeHTTP(recorder, request)
		if recorder.Code != test.want {
			t.Errorf("%s: %d, want %d: %s", name, recorder.Code, test.want, recorder.Body)
		}
	}
}

// TestSessionCookieValidation checks that every node of the cluster accepts a cookie until it
// expires, and that cookies of other clusters and modified cookies are rejected.
func TestSessionCookieValidation(t *testing.T) {
	c, now := newTestConsole(t, "key"), time.Now()
	encode := func(c *Console, s session) string {
		value, err := c.encodeSession(s)
		if err != nil {
			t.Fatal(err)
		}
		return value
	}
	good := encode(c, newSession(ann, now))
	root := newSession(Person{User: "root", Serial: "7f"}, now)
	text, _, _ := strings.Cut(encode(c, root), ".")
	_, signature, _ := strings.Cut(good, ".")
	for name, test := range map[string]struct {
		value string
		at    time.Time
		ok    bool
	}{
		"good":            {good, now, true},
		"other node":      {encode(newTestConsole(t, "key"), newSession(ann, now)), now, true},
		"other cluster":   {encode(newTestConsole(t, "another"), newSession(ann, now)), now, false},
		"other user":      {text + "." + signature, now, false},
		"idle":            {good, now.Add(idleTimeout + time.Second), false},
		"old but renewed": {encode(c, session{Person: ann, Idle: toUnixTime(now.Add(maxSessionAge + idleTimeout)), Full: toUnixTime(now.Add(maxSessionAge))}), now.Add(maxSessionAge + time.Second), false},
		"truncated":       {good[:len(good)-2], now, false},
		"empty":           {"", now, false},
	} {
		if s, ok := c.decodeSession(test.value, test.at); ok != test.ok || ok && s.Person != ann {
			t.Errorf("%s: %v, %v", name, s, ok)
		}
	}
}

// TestLoginLinkIsSingleUseAndExpires checks that a login link works only once and only for a
// minute.
func TestLoginLinkIsSingleUseAndExpires(t *testing.T) {
	c := newTestConsole(t, "key")
	url, _, err := c.CreateLogin(ann)
	if err != nil {
		t.Fatal(err)
	}
	_, token, found := strings.Cut(url, "https://n1:7452/console/#login=")
	if !found {
		t.Fatalf("the link is %s", url)
	}
	if who, err := c.redeemLoginToken(t.Context(), token); err != nil || who != ann {
		t.Errorf("first redemption: %v, %v", who, err)
	}
	if who, err := c.redeemLoginToken(t.Context(), token); !errors.Is(err, cairn.ErrUnauthenticated) {
		t.Errorf("second redemption: %v, %v", who, err)
	}
	secret, _, err := c.logins.createLink(ann, time.Now().Add(-loginTTL))
	if err != nil {
		t.Fatal(err)
	}
	if who, err := c.logins.redeemLink(secret, time.Now()); !errors.Is(err, cairn.ErrUnauthenticated) {
		t.Errorf("after a minute: %v, %v", who, err)
	}
}

// TestUnavailableNodeKeepsSessions checks that a node that cannot look up users yet neither logs
// users out nor audits a login as rejected.
func TestUnavailableNodeKeepsSessions(t *testing.T) {
	c := newTestConsole(t, "key")
	var entries []audit.Entry
	c.config.User = func(Person) (*cairn.User, error) { return nil, cairn.ErrUnavailable }
	c.config.Certificate = func(*http.Request) (Person, bool) { return ann, true }
	c.config.Audit = func(e audit.Entry) { entries = append(entries, e) }
	value, err := c.encodeSession(newSession(ann, time.Now()))
	if err != nil {
		t.Fatal(err)
	}
	for _, call := range []string{"GET session", "GET live", "POST session"} {
		method, path, _ := strings.Cut(call, " ")
		request := httptest.NewRequest(method, "https://n1:7452/console/"+path, strings.NewReader("{}"))
		request.AddCookie(&http.Cookie{Name: cookieName, Value: value})
		response := httptest.NewRecorder()
		if c.ServeHTTP(response, request); response.Code != http.StatusServiceUnavailable {
			t.Errorf("%s: %d %s", call, response.Code, response.Body)
		}
	}
	if len(entries) != 1 || entries[0].Refused || entries[0].Outcome != "Unavailable" {
		t.Errorf("the audit log has %+v", entries)
	}
}

// TestCrossOriginRequestsHaveNoSession checks that a session is valid only for same-origin
// requests.
func TestCrossOriginRequestsHaveNoSession(t *testing.T) {
	c := newTestConsole(t, "key")
	value, err := c.encodeSession(newSession(ann, time.Now()))
	if err != nil {
		t.Fatal(err)
	}
	for _, test := range []struct {
		method, site string
		status       int
		has          string
	}{
		{"GET", "same-origin", http.StatusOK, `"user":"ann"`},
		{"GET", "cross-site", http.StatusOK, `{}`},
		{"GET", "same-site", http.StatusOK, `{}`},
		{"POST", "cross-site", http.StatusForbidden, ""},
		{"DELETE", "cross-site", http.StatusForbidden, ""},
	} {
		request := httptest.NewRequest(test.method, "https://n1:7452/console/session", strings.NewReader("{}"))
		request.Header.Set("Sec-Fetch-Site", test.site)
		request.AddCookie(&http.Cookie{Name: cookieName, Value: value})
		response := httptest.NewRecorder()
		c.ServeHTTP(response, request)
		if body := response.Body.String(); response.Code != test.status || !strings.Contains(body, test.has) {
			t.Errorf("%s from %s: %d %s", test.method, test.site, response.Code, body)
		}
	}
}
