"""A long conversation with one key for each message. Copy this class into your program.

A list in one value is rewritten for each new message, and is refused at the size limit of a value. Here, `expected=0`
lets one writer win each number, so the messages are in order and without gaps:

    chat = Conversation(redfence.shared("my-app").memory, "chats/42")
    chat.append({"role": "user", "content": "Hello."})
    print(chat.messages())
"""

import redfence


class Conversation:
    def __init__(self, memory, name):
        self.memory, self.prefix, self.length = memory, f"{name}/", 0

    def append(self, message):
        while True:
            number = self.length
            key = f"{self.prefix}{number:010}"
            try:
                version = self.memory.write(key, message, expected=0)
            except redfence.Conflict:  # another writer was faster
                self.length = number + 1 + sum(map(self.owns, self.memory.keys(self.prefix, after=key)))
            else:
                self.length = number + 1
                return version

    def messages(self):
        return [item.value for item in self.memory.search(prefix=self.prefix) if self.owns(item.key)]

    def owns(self, key):  # and not a conversation such as NAME/draft
        return "/" not in key.removeprefix(self.prefix)
