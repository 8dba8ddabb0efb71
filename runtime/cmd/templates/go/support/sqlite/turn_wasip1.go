// The connections of this program take turns. If one waited in the host for another's transaction, the whole program
// would stand still, and that transaction could not end.

package sqlite

import (
	"cmp"
	"errors"
	"sync"
	"time"
)

// The node waits as long for other programs.
const maxWait = 30 * time.Second

// For each label, a channel that is full while a connection has the turn.
var databases sync.Map

func turnsOf(label string) chan struct{} {
	turns, _ := databases.LoadOrStore(cmp.Or(label, "default"), make(chan struct{}, 1))
	return turns.(chan struct{})
}

type turn struct {
	database chan struct{}
	isHeld   bool
}

func (t *turn) take() error {
	if t.isHeld {
		return nil
	}
	timeout := time.NewTimer(maxWait)
	defer timeout.Stop()
	select {
	case t.database <- struct{}{}:
		t.isHeld = true
		return nil
	case <-timeout.C:
		return errors.New("sqlite: the database is locked by another transaction of this program")
	}
}

func (t *turn) release() {
	if t.isHeld {
		t.isHeld = false
		<-t.database
	}
}
