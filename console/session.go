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
	// idleTime ends a session without requests, and fullTime every one.
	idleTime = time.Hour
	fullTime = 12 * time.Hour
	// renewal is how old a cookie gets before a request renews it.
	renewal = time.Minute
	// maxBody bounds what a page sends to log in.
	maxBody = 4 << 10
)

// session is what the cookie says. Each node can check it, and none keeps it.
type session struct {
	Person
	Idle unixTime `json:"idle"` // ends then, unless there is a request before
	Full unixTime `json:"full"` // ends then
}

func newSession(who Person, now time.Time) session {
	return session{who, at(now.Add(idleTime)), at(now.Add(fullTime))}
}

func (s session) ends() time.Time { return min(s.Idle, s.Full).time() }

// mac has a key for this purpose alone, so that nothing else that is made with the cluster's key is a cookie.
func (c *Console) mac(text string) ([]byte, error) {
	key, err := hkdf.Key(sha256.New, c.config.Key(), nil, "cairn console session", sha256.Size)
	if err != nil {
		return nil, fmt.Errorf("key of the console: %w", err)
	}
	mac := hmac.New(sha256.New, key)
	mac.Write([]byte(text))
	return mac.Sum(nil), nil
}

func (c *Console) seal(s session) (string, error) {
	data, err := json.Marshal(s)
	if err != nil {
		return "", err
	}
	text := base64.RawURLEncoding.EncodeToString(data)
	mac, err := c.mac(text)
	return text + "." + base64.RawURLEncoding.EncodeToString(mac), err
}

// unseal returns the session of a cookie that a node of this cluster has made and that has not ended.
func (c *Console) unseal(value string, now time.Time) (session, bool) {
	text, signature, _ := strings.Cut(value, ".")
	mac, err := base64.RawURLEncoding.DecodeString(signature)
	if err != nil {
		return session{}, false
	}
	if want, err := c.mac(text); err != nil || !hmac.Equal(mac, want) {
		return session{}, false
	}
	data, err := base64.RawURLEncoding.DecodeString(text)
	if err != nil {
		return session{}, false
	}
	var s session
	if err := json.Unmarshal(data, &s); err != nil || !now.Before(s.ends()) {
		return session{}, false
	}
	return s, true
}

// sessionOf is the session of a request from the page itself, and its user. It renews the cookie.
func (c *Console) sessionOf(w http.ResponseWriter, r *http.Request) (session, *cairn.User, error) {
	if site := r.Header.Get("Sec-Fetch-Site"); site != "" && site != "same-origin" {
		return session{}, nil, cairn.ErrUnauthenticated
	}
	cookie, err := r.Cookie(cookieName)
	if err != nil {
		return session{}, nil, cairn.ErrUnauthenticated
	}
	now := time.Now()
	s, ok := c.unseal(cookie.Value, now)
	if !ok {
		return session{}, nil, cairn.ErrUnauthenticated
	}
	user, err := c.config.User(s.Person)
	if err == nil && s.Idle.time().Sub(now) < idleTime-renewal {
		s.Idle = at(now.Add(idleTime))
		c.give(w, s)
	}
	return s, user, err
}

// give sets the cookie. Its path keeps it away from clients' requests for shares.
func (c *Console) give(w http.ResponseWriter, s session) {
	value, err := c.seal(s)
	if err != nil {
		c.config.Logger.Error("console: session cannot be sealed", "error", err) // it would be a bug, and the browser is logged out
		return
	}
	http.SetCookie(w, cookie(value, int(time.Until(s.Full.time()).Seconds())))
}

func cookie(value string, maxAge int) *http.Cookie {
	return &http.Cookie{
		Name: cookieName, Value: value, Path: Path, MaxAge: maxAge, Secure: true, HttpOnly: true, SameSite: http.SameSiteStrictMode,
	}
}

// shownSession is what the page knows of its session. Certificate is whom the browser's certificate is for, while nobody is logged in.
type shownSession struct {
	User    string `json:"user,omitempty"`
	Role    string `json:"role,omitempty"`
	Project string `json:"project,omitempty"`
	// Grants are the roles in further projects.
	Grants      map[cairn.ProjectID]cairn.UserRole `json:"grants,omitempty"`
	Ends        string                             `json:"ends,omitempty"`
	Certificate string                             `json:"certificate,omitempty"`
}

func (c *Console) shown(s session, user *cairn.User) shownSession {
	out := shownSession{User: user.Name, Role: string(user.Role), Project: string(user.Project), Ends: s.Full.time().UTC().Format(time.RFC3339)}
	if c.config.Grants != nil {
		out.Grants = make(map[cairn.ProjectID]cairn.UserRole)
		for grant := range c.config.Grants(user.Name) {
			out.Grants[grant.Project] = grant.Role
		}
	}
	return out
}

// showSession tells the page who is logged in. Nobody is no error.
func (c *Console) showSession(w http.ResponseWriter, r *http.Request) {
	s, user, err := c.sessionOf(w, r)
	switch {
	case err == nil:
		answer(w, http.StatusOK, c.shown(s, user))
	case errors.Is(err, cairn.ErrUnavailable):
		refuse(w, statusOf(err), err)
	default:
		who, _ := c.config.Certificate(r)
		answer(w, http.StatusOK, shownSession{Certificate: who.User})
	}
}

// beginSession logs in by a link, or without one by the browser's certificate.
func (c *Console) beginSession(w http.ResponseWriter, r *http.Request) {
	var request struct {
		Token string `json:"token"`
	}
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxBody)).Decode(&request); err != nil {
		refuse(w, http.StatusBadRequest, fmt.Errorf("login: %v: %w", err, cairn.ErrInvalid))
		return
	}
	who, err := c.identify(r, request.Token)
	var user *cairn.User
	if err == nil {
		user, err = c.config.User(who)
	}
	e := audit.Entry{User: who.User, Address: addressOf(r), Via: cairn.ViaConsole, Call: "login", Outcome: audit.OK}
	if err != nil {
		if e.Outcome, e.Refused = "Unauthenticated", true; errors.Is(err, cairn.ErrUnavailable) {
			e.Outcome, e.Refused = "Unavailable", false // nobody has said that the login is wrong
		}
		c.config.Audit(e)
		refuse(w, statusOf(err), err)
		return
	}
	e.Role = string(user.Role)
	c.config.Audit(e)
	s := newSession(who, time.Now())
	c.give(w, s)
	answer(w, http.StatusOK, c.shown(s, user))
}

func (c *Console) identify(r *http.Request, token string) (Person, error) {
	if token != "" {
		return c.redeem(r.Context(), token)
	}
	who, ok := c.config.Certificate(r)
	if !ok {
		return who, fmt.Errorf("login: the browser has shown no certificate of a user; run: cairn user login: %w", cairn.ErrUnauthenticated)
	}
	return who, nil
}

func (c *Console) endSession(w http.ResponseWriter, _ *http.Request) {
	http.SetCookie(w, cookie("", -1))
	answer(w, http.StatusOK, shownSession{})
}
