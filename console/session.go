package console

import (
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/audit"
)

const (
	cookieName = "__Secure-cairn-console"
	// A session expires after idleTimeout without a request, and after maxSessionAge at the latest.
	idleTimeout   = time.Hour
	maxSessionAge = 12 * time.Hour
	// renewInterval is the age at which a request renews the cookie.
	renewInterval = time.Minute
	// maxLoginBytes limits the size of a login request's body.
	maxLoginBytes = 4 << 10
)

// session is the content of the session cookie. Any node can verify it, and no node stores it.
type session struct {
	Person
	Idle unixTime `json:"idle"` // idle expiry, which requests extend
	Full unixTime `json:"full"` // absolute expiry
}

func newSession(who Person, now time.Time) session {
	return session{who, toUnixTime(now.Add(idleTimeout)), toUnixTime(now.Add(maxSessionAge))}
}

func (s session) expiresAt() time.Time { return min(s.Idle, s.Full).toTime() }

// computeMAC returns the HMAC of text. It derives a key for this purpose only, so that no other
// value signed with the cluster's key is a valid cookie.
func (c *Console) computeMAC(text string) ([]byte, error) {
	key, err := hkdf.Key(sha256.New, c.config.Key(), nil, "cairn console session", sha256.Size)
	if err != nil {
		return nil, fmt.Errorf("derive the console's session key: %w", err)
	}
	mac := hmac.New(sha256.New, key)
	mac.Write([]byte(text))
	return mac.Sum(nil), nil
}

func (c *Console) encodeSession(s session) (string, error) {
	data, err := json.Marshal(s)
	if err != nil {
		return "", err
	}
	text := base64.RawURLEncoding.EncodeToString(data)
	mac, err := c.computeMAC(text)
	return text + "." + base64.RawURLEncoding.EncodeToString(mac), err
}

// decodeSession returns the session in a cookie value. It reports false unless a node of this
// cluster signed the value and the session has not expired.
func (c *Console) decodeSession(value string, now time.Time) (session, bool) {
	text, signature, _ := strings.Cut(value, ".")
	mac, err := base64.RawURLEncoding.DecodeString(signature)
	if err != nil {
		return session{}, false
	}
	if want, err := c.computeMAC(text); err != nil || !hmac.Equal(mac, want) {
		return session{}, false
	}
	data, err := base64.RawURLEncoding.DecodeString(text)
	if err != nil {
		return session{}, false
	}
	var s session
	if err := json.Unmarshal(data, &s); err != nil || !now.Before(s.expiresAt()) {
		return session{}, false
	}
	return s, true
}

// authenticate returns the session and the user of a same-origin request, and renews the cookie
// when that is due.
func (c *Console) authenticate(w http.ResponseWriter, r *http.Request) (session, *cairn.User, error) {
	if site := r.Header.Get("Sec-Fetch-Site"); site != "" && site != "same-origin" {
		return session{}, nil, cairn.ErrUnauthenticated
	}
	cookie, err := r.Cookie(cookieName)
	if err != nil {
		return session{}, nil, cairn.ErrUnauthenticated
	}
	now := time.Now()
	s, ok := c.decodeSession(cookie.Value, now)
	if !ok {
		return session{}, nil, cairn.ErrUnauthenticated
	}
	user, err := c.config.User(s.Person)
	if err == nil && s.Idle.toTime().Sub(now) < idleTimeout-renewInterval {
		s.Idle = toUnixTime(now.Add(idleTimeout))
		c.setSessionCookie(w, s)
	}
	return s, user, err
}

// setSessionCookie sets the session cookie. The cookie's path keeps it out of requests for shares.
func (c *Console) setSessionCookie(w http.ResponseWriter, s session) {
	value, err := c.encodeSession(s)
	if err != nil {
		// Signing fails only because of a bug. Without a new cookie, the browser is logged out.
		c.config.Logger.Error("console: cannot sign the session cookie", "error", err)
		return
	}
	http.SetCookie(w, newCookie(value, int(time.Until(s.Full.toTime()).Seconds())))
}

func newCookie(value string, maxAge int) *http.Cookie {
	return &http.Cookie{
		Name: cookieName, Value: value, Path: Path, MaxAge: maxAge, Secure: true, HttpOnly: true, SameSite: http.SameSiteStrictMode,
	}
}

// sessionInfo describes the session to the page. If no user is logged in, Certificate names the
// owner of the browser's client certificate.
type sessionInfo struct {
	User    string `json:"user,omitempty"`
	Role    string `json:"role,omitempty"`
	Project string `json:"project,omitempty"`
	// Grants are the user's roles in additional projects.
	Grants      map[cairn.ProjectID]cairn.UserRole `json:"grants,omitempty"`
	Ends        string                             `json:"ends,omitempty"`
	Certificate string                             `json:"certificate,omitempty"`
}

func (c *Console) describeSession(s session, user *cairn.User) sessionInfo {
	out := sessionInfo{User: user.Name, Role: string(user.Role), Project: string(user.Project), Ends: s.Full.toTime().UTC().Format(time.RFC3339)}
	if c.config.Grants != nil {
		out.Grants = make(map[cairn.ProjectID]cairn.UserRole)
		for grant := range c.config.Grants(user.Name) {
			out.Grants[grant.Project] = grant.Role
		}
	}
	return out
}

// handleGetSession tells the page which user is logged in. A missing session is not an error.
func (c *Console) handleGetSession(w http.ResponseWriter, r *http.Request) {
	s, user, err := c.authenticate(w, r)
	switch {
	case err == nil:
		writeJSON(w, http.StatusOK, c.describeSession(s, user))
	case errors.Is(err, cairn.ErrUnavailable):
		writeError(w, httpStatusForError(err), err)
	default:
		who, _ := c.config.Certificate(r)
		writeJSON(w, http.StatusOK, sessionInfo{Certificate: who.User})
	}
}

// handleLogin starts a session from a login link or, without a link, from the browser's client
// certificate.
func (c *Console) handleLogin(w http.ResponseWriter, r *http.Request) {
	var request struct {
		Token string `json:"token"`
	}
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxLoginBytes)).Decode(&request); err != nil {
		writeError(w, http.StatusBadRequest, fmt.Errorf("login: %v: %w", err, cairn.ErrInvalid))
		return
	}
	who, err := c.identifyLoginUser(r, request.Token)
	var user *cairn.User
	if err == nil {
		user, err = c.config.User(who)
	}
	e := audit.Entry{User: who.User, Address: remoteHost(r), Via: cairn.ViaConsole, Call: "login", Outcome: audit.OK}
	if err != nil {
		if e.Outcome, e.Refused = "Unauthenticated", true; errors.Is(err, cairn.ErrUnavailable) {
			// Do not audit this as a rejection, because the credentials could not be checked.
			e.Outcome, e.Refused = "Unavailable", false
		}
		c.config.Audit(e)
		writeError(w, httpStatusForError(err), err)
		return
	}
	e.Role = string(user.Role)
	c.config.Audit(e)
	s := newSession(who, time.Now())
	c.setSessionCookie(w, s)
	writeJSON(w, http.StatusOK, c.describeSession(s, user))
}

func (c *Console) identifyLoginUser(r *http.Request, token string) (Person, error) {
	if token != "" {
		return c.redeemLoginToken(r.Context(), token)
	}
	who, ok := c.config.Certificate(r)
	if !ok {
		return who, fmt.Errorf("login: the browser presented no user certificate; run: cairn user login: %w", cairn.ErrUnauthenticated)
	}
	return who, nil
}

func (c *Console) handleLogout(w http.ResponseWriter, _ *http.Request) {
	http.SetCookie(w, newCookie("", -1))
	writeJSON(w, http.StatusOK, sessionInfo{})
}
