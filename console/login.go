package console

import (
	"context"
	"crypto/rand"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

const (
	// loginTime is enough to open a link that has just been printed.
	loginTime = time.Minute
	// maxLogins bounds the links that nobody has opened yet.
	maxLogins = 10_000
	// maxLoginsPerUser keeps one user from taking them all.
	maxLoginsPerUser = 100
)

// login is a link that nobody has opened yet.
type login struct {
	who  Person
	ends time.Time
}

// logins are those that this node has made, by their secrets.
type logins struct {
	mu   sync.Mutex
	open map[string]login
}

func (l *logins) add(who Person, now time.Time) (string, login, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	ofUser := 0
	for secret, one := range l.open {
		if !now.Before(one.ends) {
			delete(l.open, secret)
		} else if one.who.User == who.User {
			ofUser++
		}
	}
	if ofUser >= maxLoginsPerUser {
		return "", login{}, fmt.Errorf("login: user %s has %d open links; try again in a minute: %w", who.User, ofUser, cairn.ErrBusy)
	}
	if len(l.open) >= maxLogins {
		return "", login{}, fmt.Errorf("login: %d links are open; try again in a minute: %w", maxLogins, cairn.ErrBusy)
	}
	secret, one := rand.Text(), login{who, now.Add(loginTime)}
	l.open[secret] = one
	return secret, one, nil
}

// take ends the link.
func (l *logins) take(secret string, now time.Time) (Person, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	one, ok := l.open[secret]
	delete(l.open, secret)
	if !ok || !now.Before(one.ends) {
		return Person{}, fmt.Errorf("login: the link was used before, or is older than a minute; run: cairn user login: %w", cairn.ErrUnauthenticated)
	}
	return one.who, nil
}

// CreateLogin makes a link that logs the person in, once.
func (c *Console) CreateLogin(who Person) (url string, ends time.Time, err error) {
	secret, one, err := c.logins.add(who, time.Now())
	if err != nil {
		return "", time.Time{}, err
	}
	return strings.TrimSuffix(c.config.URL, "/") + Path + "#login=" + string(c.config.Self) + "." + secret, one.ends, nil
}

// redeem asks the node that has made the link.
func (c *Console) redeem(ctx context.Context, token string) (Person, error) {
	node, secret, _ := strings.Cut(token, ".")
	if node == "" || secret == "" {
		return Person{}, fmt.Errorf("login: the link is incomplete; run: cairn user login: %w", cairn.ErrInvalid)
	}
	if node == string(c.config.Self) {
		return c.logins.take(secret, time.Now())
	}
	return c.config.Redeem(ctx, cairn.NodeID(node), secret)
}

// Logins answers other nodes.
type Logins struct {
	peerv1.UnimplementedConsoleServiceServer
	Console *Console
}

// RedeemLogin implements peerv1.ConsoleServiceServer.
func (l *Logins) RedeemLogin(_ context.Context, request *peerv1.RedeemLoginRequest) (*peerv1.RedeemLoginResponse, error) {
	who, err := l.Console.logins.take(request.GetSecret(), time.Now())
	return &peerv1.RedeemLoginResponse{User: who.User, Serial: who.Serial}, err
}
