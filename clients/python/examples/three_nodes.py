"""Three nodes replicate a key. Usage: python three_nodes.py [FIRST_PORT]"""

import asyncio
import sys

from quorate import ConsensusConfig, ConsensusEngine


async def main(port: int) -> None:
    ids = [f"127.0.0.1:{port + offset}" for offset in range(3)]
    nodes = {node_id: ConsensusEngine(ConsensusConfig(cluster_size=3)) for node_id in ids}
    for node_id, node in nodes.items():
        await node.start_node(node_id, [peer for peer in ids if peer != node_id])
    leader = nodes[await nodes[ids[0]].wait_for_leader()]
    entry = await leader.propose({"op": "set", "key": "colour", "value": "green"}, "example")
    print("index", entry.index, [await node.read("colour") for node in nodes.values()])
    await asyncio.gather(*(node.stop() for node in nodes.values()))


asyncio.run(main(int(sys.argv[1]) if len(sys.argv) > 1 else 7101))
