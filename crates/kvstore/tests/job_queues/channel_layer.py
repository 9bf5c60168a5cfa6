"""The channel layer of Django Channels, which keeps messages in sorted sets."""

import asyncio

from channels.exceptions import ChannelFull
from channels_redis.core import RedisChannelLayer

from harness import DEADLINE, PATIENT_URL, expect


async def main():
    sender, receiver = (RedisChannelLayer(hosts=[PATIENT_URL], capacity=20, expiry=600) for _ in range(2))

    # Messages are binary members of any size.
    messages = [{"type": "data", "body": bytes([number, 0, 255]) * 10 ** (number % 5)} for number in range(20)]
    for message in messages:
        await sender.send("work", message)
    try:
        await sender.send("work", {"type": "excess"})
        raise AssertionError("a full channel accepted a message")
    except ChannelFull:
        pass
    expect([await receiver.receive("work") for _ in messages], messages)

    members = [await receiver.new_channel() for _ in range(3)]
    for member in members:
        await receiver.group_add("room", member)
    waiting = asyncio.gather(*(receiver.receive(member) for member in members))
    await sender.group_send("room", {"type": "first"})
    expect(await waiting, [{"type": "first"}] * 3)

    await receiver.group_discard("room", members[0])
    await sender.group_send("room", {"type": "second"})
    await sender.send(members[0], {"type": "direct"})
    expect([(await receiver.receive(member))["type"] for member in members], ["direct", "second", "second"])
    await sender.flush()
    await receiver.close_pools()


asyncio.run(asyncio.wait_for(main(), 2 * DEADLINE))
