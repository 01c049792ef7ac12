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
)

const (
	cookieName     = "__Secure-cairn-console"
	sessionPurpose = "cairn console session"
	accountPurpose = "cairn console account session"
	// A session expires after idleTimeout without a request, and after maxSessionAge at the latest.
	idleTimeout   = time.Hour
	maxSessionAge = 12 * time.Hour
	// renewInterval is the age at which a request renews the cookie.
	renewInterval = time.Minute
)

// session is the content of the session cookie. Any node can verify it, and no node stores it.
type session struct {
	Person
	Idle unixTime `json:"idle"` // idle expiry, which requests extend
	Full unixTime `json:"full"` // absolute expiry
	// Groups is set for an OpenID Connect user, and determines Person.External.
	Groups groupSet `json:"groups,omitzero"`
}

func newSession(who Person, now time.Time) session {
	return session{Person: who, Idle: toUnixTime(now.Add(idleTimeout)), Full: toUnixTime(now.Add(maxSessionAge))}
}

func (s session) expiresAt() time.Time { return min(s.Idle, s.Full).toTime() }

// computeMAC returns the HMAC of text. It derives a key for this purpose only, so that no other
// value signed with the cluster's key is a valid cookie.
func (c *Console) computeMAC(purpose, text string) ([]byte, error) {
	key, err := hkdf.Key(sha256.New, c.config.Key(), nil, purpose, sha256.Size)
	if err != nil {
		return nil, fmt.Errorf("derive the console's session key: %w", err)
	}
	mac := hmac.New(sha256.New, key)
	mac.Write([]byte(text))
	return mac.Sum(nil), nil
}

// signCookie returns a cookie value that holds content as signed JSON.
func (c *Console) signCookie(purpose string, content any) (string, error) {
	data, err := json.Marshal(content)
	if err != nil {
		return "", err
	}
	text := base64.RawURLEncoding.EncodeToString(data)
	mac, err := c.computeMAC(purpose, text)
	return text + "." + base64.RawURLEncoding.EncodeToString(mac), err
}

// openCookie decodes a cookie value into content. It reports false unless a node of this cluster
// signed the value for this purpose.
func (c *Console) openCookie(purpose, value string, content any) bool {
	text, signature, _ := strings.Cut(value, ".")
	mac, err := base64.RawURLEncoding.DecodeString(signature)
	if err != nil {
		return false
	}
	if want, err := c.computeMAC(purpose, text); err != nil || !hmac.Equal(mac, want) {
		return false
	}
	data, err := base64.RawURLEncoding.DecodeString(text)
	return err == nil && json.Unmarshal(data, content) == nil
}

// encodeSession signs a session without a certificate for another purpose. Released nodes know only
// certificates, and must reject such a session instead of ignoring the limits of its credential.
func (c *Console) encodeSession(s session) (string, error) {
	if s.method() != methodCertificate {
		return c.signCookie(accountPurpose, s)
	}
	return c.signCookie(sessionPurpose, s)
}

// decodeSession returns the session in a cookie value. It reports false unless a node of this
// cluster signed the value and the session has not expired.
func (c *Console) decodeSession(value string, now time.Time) (session, bool) {
	var s session
	isSigned := c.openCookie(sessionPurpose, value, &s) || c.openCookie(accountPurpose, value, &s)
	if !isSigned || !now.Before(s.expiresAt()) {
		return session{}, false
	}
	if s.Groups.Config == nil {
		return s, true
	}
	if c.provider != nil {
		s.External = c.provider.rolesOf(s.Groups)
	}
	return s, s.External != nil
}

// authenticate returns the session and the user of a same-origin request, and renews the cookie
// when that is due.
func (c *Console) authenticate(w http.ResponseWriter, r *http.Request) (session, account, error) {
	if site := r.Header.Get("Sec-Fetch-Site"); site != "" && site != "same-origin" {
		return session{}, account{}, cairn.ErrUnauthenticated
	}
	cookie, err := r.Cookie(cookieName)
	if err != nil {
		return session{}, account{}, cairn.ErrUnauthenticated
	}
	now := time.Now()
	s, ok := c.decodeSession(cookie.Value, now)
	if !ok {
		return session{}, account{}, cairn.ErrUnauthenticated
	}
	user, err := c.lookupAccount(r.Context(), s.Person)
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
	http.SetCookie(w, newCookie(cookieName, value, int(time.Until(s.Full.toTime()).Seconds())))
}

func newCookie(name, value string, maxAge int) *http.Cookie {
	return &http.Cookie{
		Name: name, Value: value, Path: Path, MaxAge: maxAge, Secure: true, HttpOnly: true, SameSite: http.SameSiteStrictMode,
	}
}

// sessionInfo describes the session to the page or, if no user is logged in, the ways to log in.
type sessionInfo struct {
	User    string `json:"user,omitempty"`
	Role    string `json:"role,omitempty"`
	Project string `json:"project,omitempty"`
	// Grants are the user's roles in additional projects.
	Grants      map[cairn.ProjectID]cairn.UserRole `json:"grants,omitempty"`
	Method      string                             `json:"method,omitempty"` // how the user logged in
	Ends        string                             `json:"ends,omitempty"`
	Certificate string                             `json:"certificate,omitempty"` // owner of the browser's client certificate
	Provider    string                             `json:"provider,omitempty"`    // name of the OpenID Connect provider
}

func describeSession(s session, user account) sessionInfo {
	return sessionInfo{
		User: user.Name, Role: string(user.Role), Project: string(user.Project), Grants: user.grants,
		Method: s.method(), Ends: s.Full.toTime().UTC().Format(time.RFC3339),
	}
}

// handleGetSession tells the page which user is logged in. A missing session is not an error.
func (c *Console) handleGetSession(w http.ResponseWriter, r *http.Request) {
	s, user, err := c.authenticate(w, r)
	switch {
	case err == nil:
		writeJSON(w, http.StatusOK, describeSession(s, user))
	case errors.Is(err, cairn.ErrUnauthenticated):
		who, _ := c.config.Certificate(r)
		info := sessionInfo{Certificate: who.User}
		if c.provider != nil {
			info.Provider = c.provider.Name
		}
		writeJSON(w, http.StatusOK, info)
	default:
		writeError(w, httpStatusForError(err), err)
	}
}

func (c *Console) handleLogout(w http.ResponseWriter, _ *http.Request) {
	http.SetCookie(w, newCookie(cookieName, "", -1))
	writeJSON(w, http.StatusOK, sessionInfo{})
}
